{{- if .Values.observers.enabled }}
{{- $name := include "quorate.name" . -}}
# Runs an observer on every node. Pods reach the observer on their own node at https://{{ $name }}-local:7101.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-local
  labels: { app.kubernetes.io/name: {{ $name }}-local }
spec:
  internalTrafficPolicy: Local
  selector: { app.kubernetes.io/name: {{ $name }}-observer }
  ports:
    {{- include "quorate.clientPorts" (list . "port") | nindent 4 }}
    - { name: admin, port: 7301 }
    {{- if .Values.dns.enabled }}
    {{- include "quorate.dnsPorts" . | nindent 4 }}
    {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}-observer
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-observer }
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ $name }}-observer }
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- include "quorate.placement" .Values.observers }}
      containers:
        - name: quorate
          {{- include "quorate.observer" (list . "0.0.0.0") | nindent 10 }}
          ports:
            - { name: admin, containerPort: 7301 }
          {{- include "quorate.readiness" . | nindent 10 }}
      volumes:
        - name: quorate-data
          emptyDir: {}
        {{- include "quorate.volumes" (list . "quorate-certificate" (printf "%s-observer" $name)) | nindent 8 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-observer
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-observer }
  policyTypes: [Ingress]
  ingress:
    {{- include "quorate.ingress" . | nindent 4 }}
{{- end }}
{{- end }}
