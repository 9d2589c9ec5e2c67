apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
  policyTypes: [Ingress]
  ingress:
    # Members.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      ports:
        - port: peer
    # Clients and observers: every pod of this namespace. Add others with a namespaceSelector.
    - from:
        - podSelector: {}
      ports:
        - port: client
        - port: zookeeper
        - port: feed
    # Probes and Prometheus, from wherever they run.
    - ports:
        - port: admin
