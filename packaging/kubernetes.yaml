# A cluster of three Carousel nodes, without Helm. The chart in helm/carousel also grows, shrinks and repairs a cluster by itself.
# Unlike the chart, a rolling update here can stop a healthy pod while another is not ready. See docs/start/kubernetes.md.
#
# Build packaging/Dockerfile, push it to your registry, and put its name in both `image:` lines. Then:
#
#   password=$(openssl rand -hex 16)
#   kubectl create secret generic carousel --from-literal=password=$password \
#       --from-literal=carousel.conf="requirepass $password" --from-literal=cluster-secret=$(openssl rand -hex 32)
#   kubectl apply -f packaging/kubernetes.yaml
#   kubectl exec carousel-0 -- cluster-admin status
apiVersion: v1
kind: Service
metadata:
  name: carousel
spec:
  clusterIP: None
  # A member is ready only after it has reached the others, so the names must resolve before that.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: carousel
  ports:
    - { name: client, port: 6379 }
    - { name: peer, port: 16379 }
    - { name: admin, port: 9121 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: carousel
spec:
  serviceName: carousel
  replicas: 3
  # After a full stop, no member is ready until a majority runs.
  podManagementPolicy: Parallel
  # Time for a restarted node to catch up before a rolling update stops the next one. Raise it for large data.
  minReadySeconds: 60
  selector:
    matchLabels:
      app.kubernetes.io/name: carousel
  template:
    metadata:
      labels:
        app.kubernetes.io/name: carousel
    spec:
      # A node hands over its slots before it stops. The preStop hook counts against this period too.
      terminationGracePeriodSeconds: 65
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 6379
        runAsGroup: 6379
        fsGroup: 6379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: carousel
      containers:
        - name: carousel
          image: carousel
          imagePullPolicy: IfNotPresent
          args:
            - --include /etc/carousel/carousel.conf
            - --cluster-secret-file /etc/carousel/cluster-secret
            - --cluster-announce-ip $(POD_NAME).carousel.$(POD_NAMESPACE).svc
            - --join carousel.$(POD_NAMESPACE).svc:6379
            - --admin-port 9121
            - --admin-bind 0.0.0.0 -::*
            # Keep these in step with the resources below. Pods on one machine must not pin to the same cores.
            - --shards 1
            - --maxmemory 1536mb
            - --pin no
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # For cluster-admin in this container.
            - name: CAROUSEL_PASSWORD
              valueFrom: { secretKeyRef: { name: carousel, key: password } }
          ports:
            - { name: client, containerPort: 6379 }
            - { name: peer, containerPort: 16379 }
            - { name: admin, containerPort: 9121 }
          livenessProbe:
            httpGet: { path: /healthz, port: admin }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
          # If you put a Service with a cluster IP in front of the pods, it sends new connections to a terminating pod for a moment.
          lifecycle:
            preStop:
              exec: { command: [sleep, "5"] }
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /etc/carousel, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: secret
          secret:
            secretName: carousel
            # 0440
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: carousel
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: carousel
---
# Creates the cluster unless it exists. Nodes never do that by themselves, so empty volumes cannot form a second cluster unnoticed.
apiVersion: batch/v1
kind: Job
metadata:
  name: carousel-create
spec:
  ttlSecondsAfterFinished: 600
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 6379
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: create
          image: carousel
          imagePullPolicy: IfNotPresent
          command:
            - cluster-admin
            - reconcile
            - --only=create
            - carousel-0.carousel.$(POD_NAMESPACE).svc:6379
            - carousel-1.carousel.$(POD_NAMESPACE).svc:6379
            - carousel-2.carousel.$(POD_NAMESPACE).svc:6379
          env:
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: CAROUSEL_PASSWORD
              valueFrom: { secretKeyRef: { name: carousel, key: password } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
