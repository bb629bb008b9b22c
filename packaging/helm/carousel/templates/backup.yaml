{{- if .Values.backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "carousel.name" . }}-backup
  labels:
    {{- include "carousel.labels" (list . "backup") | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "carousel.labels" (list . "backup") | nindent 12 }}
        spec:
          {{- $url := include "carousel.bucketUrl" . }}
          {{- include "carousel.bucketPod" . | nindent 10 }}
          # Each attempt is a new pod, and so has a new directory.
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "carousel.dataContainer" . | nindent 14 }}
              {{- if $url }}
              command: [cluster-admin, backup, {{ quote $url }}, --keep, {{ .Values.backup.keep | default "14d" | quote }}]
              {{- else }}
              command: [cluster-admin, backup, /backups/$(POD_NAME)]
              {{- end }}
              volumeMounts:
                {{- if not $url }}
                - { name: backups, mountPath: /backups }
                {{- end }}
                {{- include "carousel.mounts" . | nindent 16 }}
          volumes:
            {{- if not $url }}
            - name: backups
              persistentVolumeClaim: { claimName: {{ quote .Values.backup.existingClaim }} }
            {{- end }}
            {{- include "carousel.volumes" . | nindent 12 }}
{{- end }}
