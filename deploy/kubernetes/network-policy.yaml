# Generated from deploy/helm/quorate by `.ci/deploy --generate`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: quorate }
  policyTypes: [Ingress]
  ingress:
    # Peer traffic between members, and the recovery Job's check that they have stopped.
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: quorate }
        - podSelector:
            matchLabels: { app.kubernetes.io/name: quorate-recovery }
      ports:
        - port: 7201
    # Clients and observers.
    - from:
        - podSelector: {}
      ports:
        - port: 7101
        - port: 2181
        - port: 7501
        - port: 7601
    # Probes and Prometheus, from any source.
    - ports:
        - port: 7301
