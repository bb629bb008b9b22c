# A cluster of three Carousel nodes on one machine. See docs/start/install.md.
#
#   export CAROUSEL_PASSWORD=$(openssl rand -hex 16) CAROUSEL_CLUSTER_SECRET=$(openssl rand -hex 32)
#   docker compose -f packaging/compose.yaml up --detach --build
#   docker compose -f packaging/compose.yaml exec carousel-0 cluster-admin status
#
# The nodes redirect clients to their host names, so clients must be in the network carousel_default.
#
# With CAROUSEL_STANDALONE=yes, a new cluster behaves as one Redis at carousel:6379, and redirects no client. See
# docs/start/choosing.md.
name: carousel

x-image: &image
  image: carousel
  pull_policy: never
  environment: &environment
    CAROUSEL_PASSWORD: ${CAROUSEL_PASSWORD:?set it to the password for clients}

x-node: &node
  <<: *image
  restart: unless-stopped
  # A node hands over its slots before it stops.
  stop_grace_period: 30s
  networks:
    default:
      # One name for all running nodes, for clients that take only one address.
      aliases: [carousel]
  configs:
    - source: settings
      target: /etc/carousel/carousel.conf
  secrets:
    - cluster-secret
  healthcheck:
    # The image has no HTTP client, so bash makes the request.
    test:
      - CMD
      - bash
      - -c
      - >-
        exec 3<>/dev/tcp/127.0.0.1/9121 &&
        printf 'GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3 &&
        head -n 1 <&3 | grep -q ' 200 '
    interval: 5s
    timeout: 3s
    start_period: 10m

services:
  carousel-0:
    <<: *node
    build:
      context: ..
      dockerfile: packaging/Dockerfile
    command: [--include, /etc/carousel/carousel.conf, --cluster-announce-ip, carousel-0]
    volumes: [data-0:/data]
  carousel-1:
    <<: *node
    command: [--include, /etc/carousel/carousel.conf, --cluster-announce-ip, carousel-1]
    volumes: [data-1:/data]
  carousel-2:
    <<: *node
    command: [--include, /etc/carousel/carousel.conf, --cluster-announce-ip, carousel-2]
    volumes: [data-2:/data]

  # Creates the cluster, keeps its members equal to this list, and replaces a node that has lost its volume. To grow, add a service
  # above and its address here. To shrink, take the address out first, and the service and its volume when `status` no longer
  # shows the node.
  reconcile:
    <<: *image
    restart: unless-stopped
    depends_on: [carousel-0, carousel-1, carousel-2]
    environment:
      <<: *environment
      CAROUSEL_STANDALONE: ${CAROUSEL_STANDALONE:-no}
    healthcheck:
      disable: true
    entrypoint: [cluster-admin, reconcile, --watch, "carousel-0:6379", "carousel-1:6379", "carousel-2:6379"]

configs:
  settings:
    content: |
      requirepass "${CAROUSEL_PASSWORD}"
      cluster-secret-file /run/secrets/cluster-secret
      join carousel-0:6379,carousel-1:6379,carousel-2:6379
      server-scope cluster
      admin-port 9121
      admin-bind 0.0.0.0
      # The nodes share this machine's cores.
      shards 1
      pin no

secrets:
  cluster-secret:
    environment: CAROUSEL_CLUSTER_SECRET

volumes:
  data-0:
  data-1:
  data-2:
