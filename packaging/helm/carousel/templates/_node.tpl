{{/*
The template of a node's pod. Nothing here depends on `replicas`, so that growing and shrinking restart no node.
Nothing depends on `standalone` either, because `cluster-admin mode` can switch the cluster while these pods run.
*/}}
{{- define "carousel.node" -}}
{{- $tls := .Values.tls.enabled }}
{{- /* `--reuse-values` keeps the values of the chart that installed the release, which may lack this key. `default` would also replace a 0. */}}
{{- $pause := ternary .Values.preStopSeconds 5 (hasKey .Values "preStopSeconds") | int }}
{{- $scheme := ternary "HTTPS" "HTTP" $tls -}}
metadata:
  labels:
    {{- include "carousel.labels" (list . "node") | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "carousel.pod" . | nindent 2 }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  # A node hands over its slots before it stops. The preStop hook counts against this period too.
  terminationGracePeriodSeconds: {{ add 60 $pause }}
  topologySpreadConstraints:
    {{- range $key, $rule := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.machines }}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ $rule }}
      labelSelector:
        matchLabels:
          {{- include "carousel.selector" (list $ "node") | nindent 10 }}
    {{- end }}
  initContainers:
    # When the cluster grows again, the pod gets the volume of a node that was removed.
    - name: clear-removed
      {{- include "carousel.container" . | nindent 6 }}
      command: [cluster-admin, clear-removed, /data]
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - { name: data, mountPath: /data }
  containers:
    - name: carousel
      {{- include "carousel.container" . | nindent 6 }}
      args:
        - --include /etc/carousel/carousel.conf
        - --cluster-secret-file /etc/carousel/cluster-secret
        - --cluster-announce-ip $(POD_NAME).{{ include "carousel.domain" . }}
        - --join {{ include "carousel.domain" . }}:6379
        - --zone "$(ZONE)"
        - --proxy-port 6380
        - --sentinel-port 26379
        - --admin-port 9121
        - --bind 0.0.0.0 -::*
        - --admin-bind 0.0.0.0 -::*
        - --shards {{ int .Values.shards }}
        - --maxmemory {{ .Values.maxmemory }}
        # Pods on one machine must not pin to the same cores.
        - --pin no
        {{- if $tls }}
        - --port 0
        - --tls-port 6379
        - --tls-cert-file /etc/carousel-tls/tls.crt
        - --tls-key-file /etc/carousel-tls/tls.key
        - --tls-ca-cert-file /etc/carousel-tls/ca.crt
        - --tls-auth-clients {{ ternary "yes" "no" .Values.tls.authClients }}
        - --admin-tls yes
        - --tls-auto-reload-interval 60
        {{- end }}
        {{- range $name, $value := .Values.settings }}
        - --{{ $name }}
        {{- if kindIs "bool" $value }}
        - {{ ternary "yes" "no" $value | quote }}
        {{- else if kindIs "string" $value }}
        - {{ quote $value }}
        {{- else }}
        - {{ int64 $value | quote }}
        {{- end }}
        {{- end }}
      env:
        {{- include "carousel.env" . | nindent 8 }}
        - name: CAROUSEL_NODE
          value: $(POD_NAME).{{ include "carousel.domain" . }}:6379
        # Empty unless Kubernetes copies this label from the machine to the pod.
        - name: ZONE
          valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
      ports:
        - { name: client, containerPort: 6379 }
        - { name: proxy, containerPort: 6380 }
        - { name: admin, containerPort: 9121 }
        - { name: peer, containerPort: 16379 }
        - { name: sentinel, containerPort: 26379 }
      # A pod on a new volume must not count as available until it has its copies again. That can take hours, and a restart
      # would not help, so the threshold is out of reach.
      startupProbe:
        exec: { command: [cluster-admin, ready] }
        periodSeconds: 2
        timeoutSeconds: 10
        failureThreshold: 1000000
      readinessProbe:
        httpGet: { path: /readyz, port: admin, scheme: {{ $scheme }} }
        periodSeconds: 2
        timeoutSeconds: 5
      livenessProbe:
        httpGet: { path: /healthz, port: admin, scheme: {{ $scheme }} }
        timeoutSeconds: 5
        failureThreshold: 6
      {{- if $pause }}
      # Services send new connections to a terminating pod for a moment, so the node must still accept them.
      # The built-in sleep action would need Kubernetes 1.30.
      lifecycle:
        preStop:
          exec: { command: [sleep, {{ quote $pause }}] }
      {{- end }}
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - { name: data, mountPath: /data }
        - { name: secret, mountPath: /etc/carousel, readOnly: true }
        {{- include "carousel.mounts" . | nindent 8 }}
  volumes:
    - name: secret
      # The mode is 0440.
      secret: { secretName: {{ include "carousel.secret" . }}, defaultMode: 288 }
    {{- include "carousel.volumes" . | nindent 4 }}
{{- end }}

{{/* Changes when the nodes' pods must change. The StatefulSet records it, and only an updater with the same hash acts. */}}
{{- define "carousel.nodeHash" -}}
{{ list (include "carousel.node" . | fromYaml) (int .Values.replicas) .Values.updateStrategy | toJson | sha256sum }}
{{- end }}

{{/* `--reuse-values` keeps the values of the chart that installed the release, which may lack this key. Such a release has no updater. */}}
{{- define "carousel.updateStrategy" -}}
{{ .Values.updateStrategy | default "Kubernetes" }}
{{- end }}
