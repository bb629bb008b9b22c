{{- if and (.Values.restore).from .Release.IsInstall }}
# It fails until the cluster exists, and is then tried again. It never replaces keys.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "carousel.name" . }}-restore
  labels:
    {{- include "carousel.labels" (list . "restore") | nindent 4 }}
spec:
  backoffLimit: 10
  template:
    metadata:
      labels:
        {{- include "carousel.labels" (list . "restore") | nindent 8 }}
    spec:
      {{- include "carousel.bucketPod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: restore
          {{- include "carousel.dataContainer" . | nindent 10 }}
          command: [cluster-admin, restore]
          args:
            - {{ quote .Values.restore.from }}
            {{- with .Values.restore.to }}
            - {{ printf "--to=%s" . | quote }}
            {{- end }}
            {{- if .Values.restore.identitySecret }}
            - --identity=/etc/carousel-identity/identity
            {{- end }}
            {{- range .Values.restore.options }}
            - {{ quote . }}
            {{- end }}
          volumeMounts:
            {{- if .Values.restore.identitySecret }}
            - { name: identity, mountPath: /etc/carousel-identity, readOnly: true }
            {{- end }}
            {{- include "carousel.mounts" . | nindent 12 }}
      volumes:
        {{- with .Values.restore.identitySecret }}
        - name: identity
          # The mode is 0440.
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
        {{- include "carousel.volumes" . | nindent 8 }}
{{- end }}
