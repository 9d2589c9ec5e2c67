{{- if .Values.clients }}
{{- $name := include "quorate.name" . }}
{{- $members := printf "https://%s.%s.svc" $name .Release.Namespace }}
{{- $observer := printf "https://%s-local.%s.svc" $name .Release.Namespace }}
{{- $accounts := list }}
{{- range .Values.clients }}{{ $accounts = printf "%s:%s" .namespace (.serviceAccount | default "*") | append $accounts }}{{ end -}}
# The servers reload this file, so a further client does not restart them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-accounts
data:
  accounts.toml: |
    audience = {{ include "quorate.audience" . | quote }}
    accounts = {{ toJson $accounts }}
{{- range $namespace := include "quorate.clientNamespaces" . | fromYamlArray }}
---
# The environment of the namespace's clients, for `envFrom`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-client
  namespace: {{ quote $namespace }}
data:
  {{- if not (include "quorate.hasObservers" $) }}
  QUORATE_ENDPOINT: {{ $members }}:7101
  {{- if $.Values.http.enabled }}
  # HTTP locks and registrations belong to one server.
  QUORATE_HTTP: https://{{ $name }}-1.{{ $.Release.Namespace }}.svc:7601
  {{- end }}
  {{- else }}
  {{- if include "quorate.clientSocket" (list $ $namespace) }}
  QUORATE_ENDPOINT: unix:///run/quorate/client.sock
  {{- else }}
  QUORATE_ENDPOINT: {{ $observer }}:7101
  {{- end }}
  QUORATE_FALLBACK: {{ $members }}:7101
  {{- if $.Values.http.enabled }}
  QUORATE_HTTP: {{ $observer }}:7601
  {{- end }}
  {{- end }}
  {{- if $.Values.http.enabled }}
  QUORATE_LOCK_TTL_MS: {{ $.Values.http.lockTtlSeconds | mul 1000 | quote }}
  {{- end }}
  QUORATE_TLS_CA: /etc/quorate/ca.pem
  QUORATE_TOKEN_FILE: /etc/quorate/token
{{- end }}
{{- end }}
