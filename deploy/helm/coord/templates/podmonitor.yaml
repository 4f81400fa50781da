{{- $name := include "coord.name" . -}}
{{- if .Values.monitoring.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "coord.metadata" (dict "root" $ "name" $name "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  jobLabel: job
  podTargetLabels: [coord_cluster]
  selector:
    matchLabels: {{ include "coord.selector" $ }}
  podMetricsEndpoints:
    - port: http
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        # Prometheus connects to a pod's address, which the certificate does not name.
        serverName: {{ toYaml $name }}
        ca:
          secret: {name: {{ $name }}-prometheus, key: ca.crt}
        cert:
          secret: {name: {{ $name }}-prometheus, key: tls.crt}
        keySecret: {name: {{ $name }}-prometheus, key: tls.key}
      {{- end }}
{{- end }}
