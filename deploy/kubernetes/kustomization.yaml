# coord.yaml with mutual TLS: kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [coord.yaml]
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: coord}
      spec:
        template:
          metadata:
            # An annotation cannot name a client certificate. Use a scrape job of deploy/prometheus.
            annotations: null
          spec:
            containers:
              - name: coord
                # For commands run with `kubectl exec`, as well as the server.
                env:
                  - {name: COORD_TLS_DIR, value: /etc/coord/tls}
            volumes:
              # A pod waits for the Secret instead of starting in plaintext.
              - name: tls
                secret: {optional: false}
