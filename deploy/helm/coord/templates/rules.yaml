{{- $name := include "coord.name" . -}}
{{- if .Values.monitoring.rules -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "coord.metadata" (dict "root" $ "name" $name "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | trim | nindent 2 }}
  {{- if .Values.backup.schedule }}
    - name: coord-backup
      rules:
        - alert: CoordBackupUnmonitored
          expr: absent(kube_cronjob_created{cronjob="{{ include "coord.cronJob" . }}", namespace="{{ .Release.Namespace }}"})
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "Prometheus does not see the CronJob {{ include "coord.cronJob" . }}, so CoordBackupOld cannot fire"
            description: "Install and scrape kube-state-metrics."
  {{- end }}
{{- end }}
