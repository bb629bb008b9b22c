{{- if not .Values.existingSecret }}
{{- $stored := dig "data" dict (lookup "v1" "Secret" .Release.Namespace .Release.Name) }}
{{- $password := get $stored "password" | b64dec | default (randAlphaNum 32) }}
{{- $metrics := get $stored "metrics-password" | b64dec | default (randAlphaNum 32) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote .Release.Name }}
  labels:
    {{- include "carousel.labels" (list . "node") | nindent 4 }}
  annotations:
    # The volumes outlive the release, and a new installation on them needs the same secrets.
    helm.sh/resource-policy: keep
data:
  password: {{ b64enc $password }}
  cluster-secret: {{ get $stored "cluster-secret" | default (randAlphaNum 64 | b64enc) }}
  metrics-user: {{ b64enc "metrics" }}
  metrics-password: {{ b64enc $metrics }}
  carousel.conf: {{ printf "requirepass %q\nuser metrics on %q +info\n" $password (print ">" $metrics) | b64enc }}
{{- end }}
