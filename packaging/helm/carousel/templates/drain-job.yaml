{{- /*
Drains and removes the nodes beyond `replicas` before the StatefulSet stops them. If it fails, Helm changes nothing else.

It needs a working cluster, so an upgrade that is known not to shrink skips it: that upgrade may be the repair. A rollback uses the
hook as it was rendered for the old revision, so it always runs then.
*/ -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $mayShrink := or (not $running) (gt (int (dig "spec" "replicas" 0 $running)) (int .Values.replicas)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-drain
  labels:
    {{- include "carousel.labels" (list . "drain") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ ternary "pre-upgrade,pre-rollback" "pre-rollback" $mayShrink }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template:
    metadata:
      labels:
        {{- include "carousel.labels" (list . "drain") | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "carousel.reconcilePod" (list . "--only=remove" "--timeout=120") | nindent 6 }}
