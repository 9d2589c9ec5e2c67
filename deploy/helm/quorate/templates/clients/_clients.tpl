{{/* The audience of the clients' tokens. It names the ensemble, so that another ensemble cannot replay them. */}}
{{- define "quorate.audience" -}}
{{ include "quorate.name" . }}.{{ .Release.Namespace }}
{{- end }}

{{/* The distinct namespaces of `clients`, as YAML. */}}
{{- define "quorate.clientNamespaces" -}}
{{- $namespaces := list }}
{{- range .Values.clients }}{{ $namespaces = append $namespaces .namespace }}{{ end }}
{{- $namespaces | uniq | toYaml }}
{{- end }}

{{/* The directory of the socket that a namespace's pods use, or nothing. Takes (list ROOT NAMESPACE). */}}
{{- define "quorate.clientSocket" -}}
{{- $namespace := last . }}{{ $choices := list }}
{{- range (first .).Values.clients }}
{{- if and (eq .namespace $namespace) (hasKey . "socket") }}{{ $choices = append $choices .socket }}{{ end }}
{{- end }}
{{- $choices = uniq $choices }}
{{- if gt (len $choices) 1 }}
{{- fail (printf "the clients in the namespace %s disagree on `socket`, but share one ConfigMap: give them the same value" $namespace) }}
{{- end }}
{{- $directory := include "quorate.socketDirectory" (first .) }}
{{- if not $choices }}
{{- if not (include "quorate.forbidsHostPaths" $namespace) }}{{ $directory }}{{ end }}
{{- else if first $choices }}
{{- required "a client sets `socket: true`, but the observers have no socket: it needs observers.hostPath, and tls.only and openShift must be false" $directory }}
{{- end }}
{{- end }}

{{/* What a server needs to verify the clients' tokens: the list of accounts, and access to the cluster's signing keys. */}}
{{- define "quorate.accountMounts" -}}
{{- if .Values.clients }}
- { name: quorate-clients, mountPath: /etc/quorate-clients, readOnly: true }
- { name: quorate-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
{{- end }}
{{- end }}

{{- define "quorate.accountVolumes" -}}
{{- if .Values.clients }}
- name: quorate-clients
  configMap: { name: {{ include "quorate.name" . }}-accounts }
# Unlike automountServiceAccountToken, this keeps the token out of the pod's other containers.
- name: quorate-api
  projected:
    sources:
      - serviceAccountToken: { path: token }
      - configMap: { name: kube-root-ca.crt }
{{- end }}
{{- end }}
