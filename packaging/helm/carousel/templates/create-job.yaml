{{- /*
Only an installation creates a cluster, so that the loss of all volumes does not go unnoticed. An upgrade takes over from a Job that
has not succeeded, for example because the image was wrong.

This is not a hook: with --wait, Helm runs post-install hooks after the pods are ready, and they are ready only in a cluster.
*/ -}}
{{- $needed := .Release.IsInstall }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
  {{- if and (regexMatch (printf "^%s-create-[0-9]+$" $.Release.Name) .metadata.name) (not (dig "status" "succeeded" 0 .)) }}
    {{- $needed = true }}
  {{- end }}
{{- end }}
{{- if $needed }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-create-{{ .Release.Revision }}
  labels:
    {{- include "carousel.labels" (list . "create") | nindent 4 }}
spec:
  backoffLimit: 100
  template:
    metadata:
      labels:
        {{- include "carousel.labels" (list . "create") | nindent 8 }}
    spec:
      restartPolicy: OnFailure
      {{- $copies := printf "--replicas=%d" (int .Values.copies) }}
      {{- $quorum := printf "--write-quorum=%d" (int .Values.writeQuorum) }}
      {{- include "carousel.reconcilePod" (list . "--only=create" $copies $quorum) | nindent 6 }}
{{- end }}
