{{- /*
Creates the ensemble once. The Job records that in the ConfigMap NAME-initialized, which is not part of the release, so no
upgrade, rollback or reinstallation repeats it. As a post-install hook, it would never run with `--wait`, because the members
are not ready before it. There is no Job while the members are stopped for a restore or recovery.
*/}}
{{- if and (include "quorate.replicas" . | int) (not .Values.recovery.member) }}
{{- $name := include "quorate.name" . }}
{{- $init := printf "%s-init" $name }}
{{- $endpoint := printf "--endpoint=https://%s-1:7101" $name }}
{{- $pod := dict "root" . "name" $init "account" true "secret" (dict "secretName" (printf "%s-member" $name)) }}
{{- $tls := list "--tls-ca=/etc/quorate/ca.crt" "--tls-cert=/etc/quorate/tls.crt" "--tls-key=/etc/quorate/tls.key" }}
{{- if eq .Values.tls.source "authority" }}
{{- /* The pod issues its own certificate, because the Secret NAME-operator is optional. */}}
{{- $operator := include "quorate.initOperator" . }}
{{- $_ := set $pod.secret "secretName" (printf "%s-authority" $name) }}
{{- $_ := set $pod "prepare" (list "tls" "issue" $operator "--authority=/etc/quorate/authority.pem" "--days=1" "--dir=/tmp") }}
{{- $tls = list "--tls-ca=/etc/quorate/authority.pem" (printf "--tls-cert=/tmp/%s.pem" $operator) (printf "--tls-key=/tmp/%s-key.pem" $operator) }}
{{- end }}
{{- $template := concat (list "__kubernetes" "init" $name "--wait=1h" $endpoint) $tls | set $pod "args" | include "quorate.commandPod" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $init }}
---
{{ include "quorate.grant" (dict "root" . "account" $init "metadata" (dict "name" $init) "rules" (list
  (dict "resources" (list "configmaps") "verbs" (list "create"))
  (dict "resources" (list "configmaps") "verbs" (list "get") "resourceNames" (list (printf "%s-initialized" $name))))) }}
---
# Runs `quorate init`, unless the ConfigMap {{ $name }}-initialized exists, and then creates that ConfigMap.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each revision has its own.
  name: {{ $init }}-{{ print .Release.Revision $template | sha256sum | trunc 8 }}
  labels: { app.kubernetes.io/name: {{ $init }} }
spec:
  template:
    {{- $template | nindent 4 }}
{{- end }}
