{{- $name := include "coord.name" . -}}
{{- $wanted := int .Values.replicas }}
{{- if not (has $wanted (list 3 5)) }}
{{- fail (printf "replicas must be 3 or 5, not %v" .Values.replicas) }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $running := int .spec.replicas }}
{{- if not $running }}
{{- fail "the StatefulSet is scaled to 0. Finish any restore and scale it back with kubectl first" }}
{{- else if ne $running $wanted }}
{{- $steps := printf "run `kubectl scale statefulset/%s --replicas=%d`" $name $wanted }}
{{- if gt $running $wanted }}
{{- $steps = printf "run `coord member remove ID` for each id above %d, then %s and set the removed pods' volumes aside" $wanted $steps }}
{{- else }}
{{- $steps = printf "%s, then `coord member add ID` and `coord member promote ID` for each id above %d" $steps $running }}
{{- end }}
{{- fail (printf "replicas is %d, but the StatefulSet has %d, and the chart does not change the membership. Set replicas=%d, or first %s. See \"Scale\" in docs/operations/kubernetes.md" $wanted $running $running $steps) }}
{{- end }}
{{- end }}

{{- with .Values.backup }}
{{- if ne (empty .schedule) (empty (or .claim .remote)) }}
{{- fail "backups need backup.schedule, and backup.claim or backup.remote" }}
{{- end }}
{{- if and .remote (not (regexMatch "^[^/]+:" .remote)) }}
{{- fail "backup.remote must have the form REMOTE:PATH, such as s3:my-bucket/coord" }}
{{- end }}
{{- end }}

{{- if and .Values.tls.issuerRef (not .Values.tls.enabled) }}
{{- fail "tls.issuerRef needs tls.enabled=true" }}
{{- end }}

{{- with regexFind "-(peers|ready|backup|restore|prometheus)$" $name }}
{{- fail (printf "fullnameOverride must not end in %s, which the chart appends to the names of other clusters" .) }}
{{- end }}

{{- range $labels := list .Values.commonLabels .Values.podLabels .Values.backup.podLabels }}
{{- range $key, $_ := pick ($labels | default dict) "app.kubernetes.io/name" "job" "coord_cluster" }}
{{- fail (printf "the label %s cannot be set, because the chart's selectors or alerts depend on it" $key) }}
{{- end }}
{{- end }}

{{- range .Values.extraVolumes }}
{{- if has .name (list "data" "tmp" "cluster" "tls") }}
{{- fail (printf "extraVolumes: the chart already has a volume named %s" .name) }}
{{- end }}
{{- end }}
{{- range .Values.backup.extraVolumes }}
{{- if has .name (list "backups" "tls") }}
{{- fail (printf "backup.extraVolumes: the chart already has a volume named %s" .name) }}
{{- end }}
{{- end }}

{{- with .Values.service }}
{{- range .aliases }}
{{- if has . (list $name (print $name "-peers") (print $name "-ready")) }}
{{- fail (printf "service.aliases: the chart already has a Service named %s" .) }}
{{- end }}
{{- end }}
{{- $type := .type | default "ClusterIP" }}
{{- if and (eq $type "ClusterIP") (or (.nodePorts).client (.nodePorts).http .externalTrafficPolicy) }}
{{- fail "service.nodePorts and service.externalTrafficPolicy need service.type NodePort or LoadBalancer" }}
{{- end }}
{{- if and (ne $type "LoadBalancer") (or .loadBalancerClass .loadBalancerIP .loadBalancerSourceRanges) }}
{{- fail "the service.loadBalancer values need service.type=LoadBalancer" }}
{{- end }}
{{- end }}
