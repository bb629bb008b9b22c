apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "carousel.name" . | quote }}
  labels:
    {{- include "carousel.labels" (list . "node") | nindent 4 }}
  annotations:
    carousel/chart: {{ quote .Chart.Name }}
    carousel/fixed-values: {{ include "carousel.fixed" . | quote }}
    carousel/pod-hash: {{ include "carousel.nodeHash" . | quote }}
spec:
  serviceName: {{ include "carousel.name" . }}-nodes
  replicas: {{ int .Values.replicas }}
  # After a full stop, no member is ready until a majority runs.
  podManagementPolicy: Parallel
  {{- if eq (include "carousel.updateStrategy" .) "Kubernetes" }}
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  {{- else }}
  # The updater replaces outdated pods.
  updateStrategy: { type: OnDelete }
  {{- end }}
  # A node that was stopped without a drain may hold the last copy of a slot.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels:
      {{- include "carousel.selector" (list . "node") | nindent 6 }}
  template:
    {{- include "carousel.node" . | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
