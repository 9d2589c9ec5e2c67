{{/* "true" if the chart's Jobs create the Secrets, and otherwise empty. */}}
{{- define "quorate.createsSecrets" -}}
{{- if and (eq .Values.tls.source "authority") .Values.tls.createSecrets }}true{{ end }}
{{- end }}

{{/*
The template of a pod that runs one `quorate` command. Takes (dict root name args), and optionally `account`, `env`, `secret`
and `prepare`, the arguments of a command that runs first and reads the Secret.
*/}}
{{- define "quorate.commandPod" -}}
{{- $pod := include "quorate.podValues" (list .root "jobs") | fromYaml }}
{{- if .account }}
{{- $_ := set $pod "serviceAccountName" .name }}{{ $_ := set $pod "automountServiceAccountToken" true }}
{{- end -}}
metadata:
  {{- include "quorate.podMetadata" (list $pod .name) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "quorate.pod" $pod | nindent 2 }}
  {{- with include "quorate.placement" .root.Values.members }}{{ fromYaml . | toYaml | nindent 2 }}{{ end }}
  {{- if or $pod.extraInitContainers .prepare }}
  initContainers:
    {{- include "quorate.append" (list $pod.extraInitContainers 4) }}
  {{- end }}
  {{- if .prepare }}
    - name: prepare
      image: {{ include "quorate.image" .root }}
      args: {{- toYaml .prepare | nindent 8 }}
      resources: {{- .root.Values.jobs.resources | default dict | toYaml | nindent 8 }}
      {{- include "quorate.restricted" $pod | nindent 6 }}
      volumeMounts: [{ name: tmp, mountPath: /tmp }, { name: certificate, mountPath: /etc/quorate, readOnly: true }]
  {{- end }}
  containers:
    - name: quorate
      image: {{ include "quorate.image" .root }}
      args: {{- toYaml .args | nindent 8 }}
      env:
        {{- include "quorate.podNamespace" .root | nindent 8 }}
        {{- range $variable, $value := .env }}
        - { name: {{ $variable }}, value: {{ quote $value }} }
        {{- end }}
      resources: {{- .root.Values.jobs.resources | default dict | toYaml | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      {{- include "quorate.restricted" $pod | nindent 6 }}
      volumeMounts:
        - { name: tmp, mountPath: /tmp }
        {{- if .secret }}
        - { name: certificate, mountPath: /etc/quorate, readOnly: true }
        {{- end }}
        {{- include "quorate.append" (list $pod.extraVolumeMounts 8) }}
    {{- include "quorate.append" (list $pod.extraContainers 4) }}
  volumes:
    - { name: tmp, emptyDir: {} }
    {{- with .secret }}
    - name: certificate
      secret: {{- merge (dict "defaultMode" 0440) . | toYaml | nindent 8 }}
    {{- end }}
    {{- include "quorate.append" (list $pod.extraVolumes 4) }}
{{- end }}

{{/* A Role, and its binding to the service account `account` of the release. Takes (dict root account metadata rules). */}}
{{- define "quorate.grant" -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- toYaml .metadata | nindent 2 }}
rules:
  {{- range .rules }}
  - {{ merge (dict "apiGroups" (list "")) . | toJson }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- toYaml .metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .metadata.name }} }
subjects:
  {{- /* The default is the binding's namespace, which the plain manifests do not know. */}}
  - { kind: ServiceAccount, name: {{ .account }}{{ if .metadata.namespace }}, namespace: {{ quote .root.Release.Namespace }}{{ end }} }
{{- end }}
