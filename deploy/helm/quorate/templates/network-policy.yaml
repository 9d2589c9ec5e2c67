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
    # Peer traffic between members, and the recovery Job's check that they have stopped.
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }}-recovery }
      ports:
        - port: 7201
    {{- include "quorate.ingress" . | nindent 4 }}
{{- end }}
