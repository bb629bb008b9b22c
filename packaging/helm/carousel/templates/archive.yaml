{{- if (.Values.archive).enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "carousel.name" . }}-archive
  labels:
    {{- include "carousel.labels" (list . "archive") | nindent 4 }}
spec:
  replicas: 1
  # An archive has one writer.
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "carousel.selector" (list . "archive") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "carousel.labels" (list . "archive") | nindent 8 }}
    spec:
      {{- include "carousel.bucketPod" . | nindent 6 }}
      containers:
        - name: archive
          {{- include "carousel.dataContainer" . | nindent 10 }}
          command: [cluster-admin, archive]
          args:
            - {{ printf "%s/archive" (include "carousel.bucketUrl" .) | quote }}
            - {{ printf "--keep=%s" (.Values.archive.keep | default "7d") | quote }}
            {{- range .Values.archive.leaveOut }}
            - {{ printf "--leave-out=%d" (int .) | quote }}
            {{- end }}
          volumeMounts:
            {{- include "carousel.mounts" . | nindent 12 }}
      volumes:
        {{- include "carousel.volumes" . | nindent 8 }}
{{- end }}
