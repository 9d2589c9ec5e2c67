{{- $name := include "quorate.name" . -}}
# Keeps a quorum during voluntary disruptions, by evicting one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
