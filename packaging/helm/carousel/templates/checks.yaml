{{- /* Renders nothing. Refuses what values.schema.json cannot express or explain. */ -}}

{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" (include "carousel.name" .)) }}
  {{- fail "The release name, or fullnameOverride, must start with a letter, and have at most 40 letters, digits and hyphens." }}
{{- end }}
{{- if not .Values.image }}
  {{- fail "image is not set. Build packaging/Dockerfile, push it to your registry, and set image to its name." }}
{{- end }}

{{- $quorum := int .Values.writeQuorum }}
{{- if gt $quorum (int .Values.copies) }}
  {{- fail (printf "writeQuorum is %d, which is more than copies." $quorum) }}
{{- end }}
{{- if lt (int .Values.replicas) $quorum }}
  {{- fail (printf "A write needs %d nodes. Set replicas to at least %d." $quorum $quorum) }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
  {{- fail "tls.enabled needs tls.existingSecret." }}
{{- end }}
{{- $bucket := include "carousel.bucketUrl" . }}
{{- if and .Values.backup.enabled (not (or .Values.backup.existingClaim $bucket)) }}
  {{- fail "backup.enabled needs backup.existingClaim or bucket.url." }}
{{- end }}
{{- if and (.Values.archive).enabled (not $bucket) }}
  {{- fail "archive.enabled needs bucket.url." }}
{{- end }}
{{- if and $bucket (hasPrefix (printf "%s/" $bucket) (printf "%s/" ((.Values.restore).from | default ""))) }}
  {{- fail "restore.from is inside bucket.url. Give the new release a repository of its own." }}
{{- end }}

{{- $announcesShards := get (.Values.settings | default dict) "announce-shards" | toString | lower }}
{{- if and .Values.standalone (has $announcesShards (list "yes" "true")) }}
  {{- fail "standalone cannot be combined with settings.announce-shards. Turn one of them off." }}
{{- end }}

{{- range $name, $_ := .Values.settings }}
  {{- if has $name (list "dir" "appendonly") }}
    {{- fail (printf "settings.%s is not allowed, because restarted nodes could lose their data." $name) }}
  {{- end }}
  {{- if regexMatch "^(.*-)?(port|bind)$|^(cluster-announce-ip|cluster-secret-file|join|requirepass|shards|maxmemory|admin-tls)$" $name }}
    {{- fail (printf "settings.%s is not allowed, because the chart manages it." $name) }}
  {{- end }}
{{- end }}

{{- $volumes := "The volumes would have to be replaced, which drops their data. To grow them, edit each claim." }}
{{- $quorums := "Use `cluster-admin quorum` instead." }}
{{- $reasons := dict
  "copies" $quorums
  "writeQuorum" $quorums
  "persistence.size" $volumes
  "persistence.storageClass" $volumes
  "settings.databases" "All nodes need the same number, and keys in a dropped database would be out of reach."
  "tls.enabled" "Nodes with and without TLS cannot reach each other." }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "carousel.name" .) }}
{{- $wanted := include "carousel.fixed" . | fromJson }}
{{- range $name, $was := dig "metadata" "annotations" "carousel/fixed-values" "{}" $running | fromJson }}
  {{- if ne $was (get $wanted $name) }}
    {{- fail (printf "%s cannot change from %q to %q. %s" $name $was (get $wanted $name) (get $reasons $name)) }}
  {{- end }}
{{- end }}

{{- /* Another name would start on new volumes. A release that has the chart twice is told apart by the alias. */}}
{{- $name := include "carousel.name" . }}
{{- if and .Release.IsUpgrade (not $running) }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- $notes := .metadata.annotations | default dict }}
    {{- $isOwn := and (hasKey $notes "carousel/fixed-values") (eq (get $notes "meta.helm.sh/release-name") $.Release.Name) }}
    {{- if and $isOwn (eq (get $notes "carousel/chart") $.Chart.Name) }}
      {{- fail (printf "fullnameOverride cannot change from %q to %q. The nodes would start on new volumes." .metadata.name $name) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and $running (eq (include "carousel.updateStrategy" .) "Kubernetes") (lt (int (dig "status" "readyReplicas" 0 $running)) (int $running.spec.replicas)) }}
  {{- fail "Kubernetes would run this update, and could stop a healthy pod while another is not ready. Wait, or upgrade twice: with updateStrategy=OnDelete, then with updateStrategy=RollingUpdate." }}
{{- end }}
