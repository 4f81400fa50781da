# Generated from the chart by deploy/helm/generate.sh. See docs/operations/kubernetes.md.
# For another server, replace the final -0 of both names with its pod's ordinal.
---
# An idle pod that mounts the volume of a stopped server.
apiVersion: v1
kind: Pod
metadata:
  # Not the servers' label: the Services and the disruption budget must not select this pod.
  labels:
    app.kubernetes.io/name: coord-restore
  name: coord-restore-0
spec:
  serviceAccountName: coord
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 10001
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: coord
      image: coord:local
      imagePullPolicy: IfNotPresent
      command: [sleep, infinity]
      workingDir: /var/lib/coord
      resources:
        limits:
          memory: 1Gi
        requests:
          cpu: 500m
          memory: 512Mi
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      volumeMounts:
        - {name: data, mountPath: /var/lib/coord}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-coord-0
    - name: tmp
      emptyDir: {}
