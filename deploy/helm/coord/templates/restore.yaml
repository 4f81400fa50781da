{{- $name := include "coord.name" . -}}
{{- range $ordinal := .Values.restorePods }}
{{- with $ }}
---
# An idle pod that mounts the volume of a stopped server.
apiVersion: v1
kind: Pod
metadata:
  # Not the servers' label: the Services and the disruption budget must not select this pod.
  {{- include "coord.metadata" (dict "root" $ "name" (printf "%s-restore-%d" $name (int $ordinal)) "app" (print $name "-restore") "labels" .Values.podLabels) | nindent 2 }}
spec:
  serviceAccountName: {{ include "coord.serviceAccount" . | toYaml }}
  terminationGracePeriodSeconds: 1
  {{- include "coord.pod" . | nindent 2 }}
  containers:
    - name: coord
      image: {{ include "coord.image" (list . .Values.image) }}
      imagePullPolicy: {{ .Values.imagePullPolicy }}
      command: [sleep, infinity]
      workingDir: /var/lib/coord
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      {{- include "coord.containerSecurity" . | nindent 6 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/coord}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-{{ $name }}-{{ $ordinal }}
    - name: tmp
      emptyDir: {}
{{- end }}
{{- end }}
