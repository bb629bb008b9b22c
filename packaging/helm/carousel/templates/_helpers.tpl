{{/* The name of the StatefulSet, and the start of all other names. */}}
{{- define "carousel.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The labels that select one component's pods. Takes (list $ COMPONENT). */}}
{{- define "carousel.selector" -}}
app.kubernetes.io/name: carousel
app.kubernetes.io/instance: {{ include "carousel.name" (first .) | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The labels of an object. Takes (list $ COMPONENT). */}}
{{- define "carousel.labels" -}}
{{ include "carousel.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* The name that resolves to all nodes. Each pod has a name below it. */}}
{{- define "carousel.domain" -}}
{{ include "carousel.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "carousel.secret" -}}
{{ .Values.existingSecret | default (include "carousel.name" .) | quote }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "carousel.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "carousel.container" -}}
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The variables with which cluster-admin reaches the nodes. */}}
{{- define "carousel.env" -}}
- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: CAROUSEL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "carousel.secret" . }}
      key: {{ if .Values.adminUser }}admin-password{{ else }}password{{ end }}
      {{- if .mayBeFirst }}
      optional: true
      {{- end }}
{{- with .Values.adminUser }}
- { name: CAROUSEL_USER, value: {{ quote . }} }
{{- end }}
{{- if .Values.tls.enabled }}
- { name: CAROUSEL_CACERT, value: /etc/carousel-tls/ca.crt }
- { name: CAROUSEL_CERT, value: /etc/carousel-tls/tls.crt }
- { name: CAROUSEL_KEY, value: /etc/carousel-tls/tls.key }
{{- end }}
{{- end }}

{{/* The mounts and volumes that all pods share. */}}
{{- define "carousel.mounts" -}}
- { name: tmp, mountPath: /tmp }
{{- if .Values.tls.enabled }}
- { name: tls, mountPath: /etc/carousel-tls, readOnly: true }
{{- end }}
{{- end }}

{{- define "carousel.volumes" -}}
- { name: tmp, emptyDir: {} }
{{- if .Values.tls.enabled }}
- name: tls
  # The mode is 0440.
  secret: { secretName: {{ quote .Values.tls.existingSecret }}, defaultMode: 288{{ if .mayBeFirst }}, optional: true{{ end }} }
{{- end }}
{{- end }}

{{/*
The spec of a pod that runs `cluster-admin reconcile` on all nodes. Takes (list $ OPTION...).
With $.mayBeFirst, the pod needs no other object of the release, and acts only if there is a node to remove.
*/}}
{{- define "carousel.reconcilePod" -}}
{{- $root := first . -}}
{{ include "carousel.pod" $root }}
containers:
  - name: reconcile
    {{- include "carousel.container" $root | nindent 4 }}
    {{- if $root.mayBeFirst }}
    command:
      - sh
      - -c
      - |
        {{- $root.Files.Get "files/if-shrinking.sh" | trim | nindent 8 }}
      - if-shrinking
      - {{ include "carousel.name" $root | quote }}
      - {{ $root.Release.Namespace | quote }}
      - {{ int $root.Values.replicas | quote }}
      - cluster-admin
      - reconcile
    {{- else if and $root.Values.tls.enabled (has "--watch" (rest .)) }}
    command:
      - sh
      - -c
      - |
        {{- $root.Files.Get "files/until-renewed.sh" | trim | nindent 8 }}
      - until-renewed
      - cluster-admin
      - reconcile
    {{- else }}
    command: [cluster-admin, reconcile]
    {{- end }}
    args:
      {{- range rest . }}
      - {{ quote . }}
      {{- end }}
      {{- if and $root.Values.standalone (not (has "--only=remove" (rest .))) }}
      - "--standalone"
      {{- end }}
      {{- range until (int $root.Values.replicas) }}
      - {{ include "carousel.name" $root }}-{{ . }}.{{ include "carousel.domain" $root }}:6379
      {{- end }}
    env:
      {{- include "carousel.env" $root | nindent 6 }}
    resources: {{ toJson $root.Values.adminResources }}
    terminationMessagePolicy: FallbackToLogsOnError
    volumeMounts:
      {{- include "carousel.mounts" $root | nindent 6 }}
volumes:
  {{- include "carousel.volumes" $root | nindent 2 }}
{{- end }}

{{/* The values that an upgrade must not change, as JSON. The StatefulSet records them. */}}
{{- define "carousel.fixed" -}}
{{- dict
  "copies" (toString .Values.copies)
  "writeQuorum" (toString .Values.writeQuorum)
  "persistence.size" .Values.persistence.size
  "persistence.storageClass" .Values.persistence.storageClass
  "settings.databases" (get (.Values.settings | default dict) "databases" | default 16 | toString)
  "tls.enabled" (toString .Values.tls.enabled)
  | toJson }}
{{- end }}

{{/* The repository in a bucket, or nothing. An upgrade with --reuse-values may lack `bucket`. */}}
{{- define "carousel.bucketUrl" -}}
{{ (.Values.bucket).url | default "" | trimSuffix "/" }}
{{- end }}

{{/* The fields of a pod that uses the bucket. */}}
{{- define "carousel.bucketPod" -}}
{{ include "carousel.pod" . }}
{{- with (.Values.bucket).serviceAccount }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The fields of a container that moves data between the cluster and a bucket or a claim. */}}
{{- define "carousel.dataContainer" -}}
{{ include "carousel.container" . }}
env:
  {{- include "carousel.env" . | nindent 2 }}
  - name: CAROUSEL_NODE
    value: {{ include "carousel.name" . }}.{{ .Release.Namespace }}.svc:6379
  {{- with (.Values.bucket).encryptTo }}
  - { name: CAROUSEL_ENCRYPT_TO, value: {{ join "," . | quote }} }
  {{- end }}
{{- with (.Values.bucket).existingSecret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
resources: {{ toJson .Values.adminResources }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* With local reads, a Service prefers the nodes in its client's zone. */}}
{{- define "carousel.zoneLocal" -}}
{{- if has (get (.Values.settings | default dict) "local-reads" | toString | lower) (list "yes" "true") }}
  trafficDistribution: PreferClose
{{- end }}
{{- end }}
