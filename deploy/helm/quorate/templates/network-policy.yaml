{{- if .Values.networkPolicy.enabled }}
{{- $name := include "quorate.name" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  policyTypes: [Ingress]
  ingress:
    # Peer traffic between members.
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
      ports:
        - port: 7201
    {{- include "quorate.ingress" . | nindent 4 }}
{{- end }}
