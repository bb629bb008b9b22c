# syntax=docker/dockerfile:1
# An image of carousel-server and cluster-admin.
#
#   docker build -f packaging/Dockerfile -t carousel .
#   docker run -d --name carousel -p 127.0.0.1:6379:6379 -v carousel-data:/data -e CAROUSEL_PASSWORD=SECRET carousel --requirepass SECRET
#   docker exec carousel cluster-admin cli SET greeting hello
#
# The server listens on all addresses of the container and refuses clients from outside it until there is a password
# (protected-mode). CAROUSEL_PASSWORD is what `cluster-admin` uses, and CAROUSEL_NODE where it looks for the node, here and in the
# health check, should `port` or `bind` be set.
#
# Settings are arguments, or come from a file (redis.conf syntax) that the user 6379 may read:
#   docker run ... -v /etc/carousel/carousel.conf:/etc/carousel.conf:ro carousel /etc/carousel.conf
# The image sets `dir` and `bind`, unless that file or an argument does.
#
# Docker's default seccomp profile forbids io_uring: the server then says so in its log and runs on epoll. With
# `--security-opt seccomp=PROFILE`, a profile that allows io_uring_setup, io_uring_enter and io_uring_register, it takes io_uring.

# This image has libssl-dev and pkg-config.
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
# The cache mounts keep what earlier builds fetched and compiled. Cargo tells by its time whether a file has changed, and one that is copied
# here may be older than the last build and differ from what that was made of: `touch` makes all of them new, but not the dependencies.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/src/target,sharing=locked \
    find . -path ./target -prune -o -type f -exec touch {} + && \
    cargo build --locked --profile dist && \
    mkdir /out && \
    cp target/dist/carousel-server target/dist/cluster-admin /out/

FROM debian:bookworm-slim
# The Helm chart's updater needs curl and jq.
RUN apt-get update && \
    apt-get install -y --no-install-recommends ca-certificates curl jq libssl3 && \
    rm -rf /var/lib/apt/lists/*
COPY --from=build /out/carousel-server /out/cluster-admin /usr/local/bin/
COPY --chmod=755 packaging/entrypoint /usr/local/bin/carousel-entrypoint
RUN groupadd --gid 6379 carousel && \
    useradd --uid 6379 --gid carousel --home-dir /data --no-create-home --shell /usr/sbin/nologin carousel && \
    install -d -o carousel -g carousel -m 0700 /data
USER carousel
WORKDIR /data
VOLUME /data
# Clients, and other nodes.
EXPOSE 6379 16379
STOPSIGNAL SIGTERM
# A node that reads its logs answers LOADING, and one that wants another password, or none, or has all clients that it may have,
# says so: none must be killed for it.
HEALTHCHECK --interval=10s --timeout=3s --start-period=30s --retries=3 \
    CMD ["/bin/sh", "-c", "answer=$(cluster-admin cli PING 2>&1) || case $answer in LOADING*|*NOAUTH*|*WRONGPASS*|*'without any password'*|*'max number of clients'*) ;; *) echo \"$answer\"; exit 1 ;; esac"]
ENTRYPOINT ["carousel-entrypoint"]
CMD ["carousel-server"]
