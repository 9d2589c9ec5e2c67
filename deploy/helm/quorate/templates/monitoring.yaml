{{- if .Values.monitoring.enabled }}
{{- $name := include "quorate.name" . }}
{{- $files := include "quorate.files" (list . "prometheus") | fromYaml }}
{{- /* The alerts treat each job as one ensemble, so the job name includes the namespace. */}}
{{- $job := printf "%s/%s" .Release.Namespace $name }}
{{- $targets := list (dict "service" "members" "job" $job "host" $name) }}
{{- if include "quorate.hasObservers" . }}
{{- $targets = append $targets (dict "service" "local" "job" (printf "%s/observers" $job) "host" (printf "%s-local" $name)) }}
{{- end }}
{{- range $targets }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-{{ .service }}
  labels: {{- toYaml $.Values.monitoring.labels | nindent 4 }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-{{ .service }} }
  endpoints:
    - port: admin
      scheme: https
      interval: {{ $.Values.monitoring.interval }}
      tlsConfig:
        serverName: {{ .host }}
        ca:
          secret: { name: {{ $name }}-prometheus, key: {{ $files.ca }} }
        cert:
          secret: { name: {{ $name }}-prometheus, key: {{ $files.cert }} }
        keySecret: { name: {{ $name }}-prometheus, key: {{ $files.key }} }
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ .job }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- /* Restricts every rule to this release, so that two releases do not evaluate each other's series. */}}
{{- $selector := printf "{job=~\"%s(/observers)?\"}" $job }}
{{- $rules := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range $rules.groups }}
{{- range .rules }}
{{- $expr := regexReplaceAll "\\b(quorate|process)_[a-z_:]+" .expr (printf "${0}%s" $selector) }}
{{- /* Merges the selector with one that the metric already had. */}}
{{- $expr = replace "\"}{" "\"," $expr }}
{{- $_ := set . "expr" (replace "{job=~\".*quorate.*\"}" $selector $expr) }}
{{- end }}
{{- end }}
{{- $groups := $rules.groups }}
{{- if .Values.backup.enabled }}
{{- $groups = include "quorate.cronJobAlerts" (list . "backup" "QuorateBackupOverdue" .Values.backup.maxAgeHours) | fromYaml | append $groups }}
{{- end }}
{{- if include "quorate.createsSecrets" . }}
{{- /* The issuer runs once a month. */}}
{{- $groups = include "quorate.cronJobAlerts" (list . "issuer" "QuorateCertificateRenewalOverdue" (mul 32 24)) | fromYaml | append $groups }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- toYaml .Values.monitoring.labels | nindent 4 }}
spec: {{- dict "groups" $groups | toYaml | nindent 2 }}
{{- end }}
