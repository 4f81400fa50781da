{{- $name := include "coord.name" . -}}
{{- if .Values.tls.issuerRef -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "coord.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  secretName: {{ include "coord.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  commonName: {{ quote $name }}
  # Five servers are always named, so that scaling needs no new certificate.
  uris:
    {{- range until 5 }}
    - coord://server/{{ add1 . }}
    {{- end }}
  dnsNames:
    {{- $namespace := .Release.Namespace }}
    {{- range $suffix := list "" (printf ".%s" $namespace) (printf ".%s.svc" $namespace) (printf ".%s.svc.%s" $namespace .Values.clusterDomain) }}
    {{- range prepend (($.Values.service).aliases | default list) $name }}
    - {{ print . $suffix | quote }}
    {{- end }}
    {{- range until 5 }}
    - {{ printf "%s-%d.%s-peers%s" $name . $name $suffix | quote }}
    {{- end }}
    {{- end }}
    {{- range prepend .Values.extraNames "localhost" }}
    - {{ quote . }}
    {{- end }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, key encipherment, server auth, client auth]
{{- range $client, $isUsed := dict "prometheus" .Values.monitoring.podMonitor "backup" .Values.backup.schedule }}
{{- if $isUsed }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "coord.metadata" (dict "root" $ "name" (print $name "-" $client)) | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $client }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ $client }}
  usages: [digital signature, key encipherment, client auth]
{{- end }}
{{- end }}
{{- end }}
