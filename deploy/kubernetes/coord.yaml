# A three-server coord cluster. See docs/operations/deploy.md.
#
#   kubectl apply -k deploy/kubernetes               with TLS
#   kubectl apply -f deploy/kubernetes/coord.yaml    without
#
# Inside Kubernetes, clients connect to coord:2181, and HTTP is at coord:2381. If the Secret
# coord-tls exists, all ports require mutual TLS: see docs/operations/security.md. Without it, servers
# do not authenticate each other, and the network plugin must enforce the NetworkPolicy below.
# After raising `replicas`, add and promote each new server: see docs/operations/membership.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
automountServiceAccountToken: false
---
# Peer DNS names include unready pods, because servers must connect before any can become ready.
apiVersion: v1
kind: Service
metadata:
  name: coord-peers
  labels: {app.kubernetes.io/name: coord}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: coord}
  ports:
    - {name: peer, port: 2281, targetPort: peer}
    - {name: client, port: 2181, targetPort: client}
    - {name: http, port: 2381, targetPort: http}
---
# Routes clients to ready servers.
apiVersion: v1
kind: Service
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  selector: {app.kubernetes.io/name: coord}
  ports:
    - {name: client, port: 2181, targetPort: client}
    - {name: http, port: 2381, targetPort: http}
---
# Evict one server at a time to keep a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: coord}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: coord}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: coord}
      ports:
        - {protocol: TCP, port: peer}
    - ports:
        - {protocol: TCP, port: client}
        - {protocol: TCP, port: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  serviceName: coord-peers
  replicas: 3
  # Bootstrap needs all three servers, so a pod cannot wait for the previous one to be ready.
  podManagementPolicy: Parallel
  # Each updated server must rejoin and catch up before the next is restarted.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {app.kubernetes.io/name: coord}
  template:
    metadata:
      # The alerts select job="coord". The usual pod scrape configuration copies pod labels; in a
      # PodMonitor, set `jobLabel: job`.
      labels: {app.kubernetes.io/name: coord, job: coord}
      # These work only without TLS, so kustomization.yaml removes them.
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: coord
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Allows time to transfer leadership and disconnect clients.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: coord}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: coord}
      containers:
        - name: coord
          image: coord:local
          imagePullPolicy: IfNotPresent
          # The server id is the pod ordinal plus one. The image listens on IPv4 only, because a
          # kernel may lack IPv6. A pod with an IPv6 address listens on [::], which accepts both.
          command: ["/bin/sh", "-c"]
          args:
            - >-
              if [ -e /etc/coord/tls/tls.crt ]; then export COORD_TLS_DIR=/etc/coord/tls; fi;
              case "$POD_IPS" in *:*) export COORD_NODE_CLIENT="[::]:${COORD_NODE_CLIENT##*:}"
              COORD_NODE_PEER="[::]:${COORD_NODE_PEER##*:}" COORD_NODE_HTTP="[::]:${COORD_NODE_HTTP##*:}";; esac;
              for name in coord coord-peers "$HOSTNAME.coord-peers"; do
              for suffix in "" ".$NAMESPACE" ".$NAMESPACE.svc" ".$NAMESPACE.svc.$CLUSTER_DOMAIN"; do
              export COORD_NODE_HTTP_NAMES="$COORD_NODE_HTTP_NAMES,$name$suffix"; done; done;
              exec coord serve --json-logs --id "$((${HOSTNAME##*-} + 1))"
              --advertise-peer "$HOSTNAME.coord-peers:2281"
              --advertise-client "$HOSTNAME.coord-peers:2181"
          env:
            - name: COORD_CLUSTER_INITIAL
              value: >-
                1=coord-0.coord-peers:2281/coord-0.coord-peers:2181/coord-0.coord-peers:2381,
                2=coord-1.coord-peers:2281/coord-1.coord-peers:2181/coord-1.coord-peers:2381,
                3=coord-2.coord-peers:2281/coord-2.coord-peers:2181/coord-2.coord-peers:2381
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IPS
              valueFrom: {fieldRef: {fieldPath: status.podIPs}}
            - name: CLUSTER_DOMAIN
              value: cluster.local
            # Add an Ingress's name here. The command adds the Service's and the pod's DNS names.
            - name: COORD_NODE_HTTP_NAMES
              value: localhost
            # The 10Gi volume also holds history, the log and snapshots. Raise both together.
            - name: COORD_STORAGE_QUOTA_BYTES
              value: 1GiB
            # Curator would replace its connect string with names that resolve only in this namespace.
            - name: COORD_ZOOKEEPER_PUBLISH_ADDRESSES
              value: "false"
            # Has no effect while TLS is required.
            - name: COORD_PEERS_INSECURE
              value: "true"
          ports:
            - {name: client, containerPort: 2181}
            - {name: peer, containerPort: 2281}
            - {name: http, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            # The server sizes its buffers and watches to fit this limit.
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: ["ALL"]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/coord}
            - {name: tmp, mountPath: /tmp}
            # No subPath: renewed certificates must reach the running server.
            - {name: tls, mountPath: /etc/coord/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: coord-tls, optional: true, defaultMode: 288}  # 0440
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: coord}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
