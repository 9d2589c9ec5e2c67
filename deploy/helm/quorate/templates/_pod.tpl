{{/*
The values that customize one kind of pod, as YAML. The other templates in this file take the result.
Takes (list ROOT KIND), where KIND is `members`, `observers`, `backup`, `recovery` or `jobs`.

The default security contexts depend on `openShift`, and those of containers yield to the pod's. They are therefore
defined here, and not in values.yaml.
*/}}
{{- define "quorate.podValues" -}}
{{- $values := (first .).Values }}{{ $kind := last . }}{{ $own := get $values $kind }}
{{- $layers := list $values $own }}
{{- if eq $kind "recovery" }}
{{- /* The Job must own the member's files. */}}
{{- $layers = list $values (pick $values.members "podSecurityContext" "securityContext") $own }}
{{- end }}
{{- $pod := dict "pullSecrets" $values.image.pullSecrets "openShift" (include "quorate.openShift" (first .)) }}
{{- range $key := list "podLabels" "podAnnotations" "podSecurityContext" "securityContext" }}
{{- $merged := dict }}
{{- range $layers }}{{ range $field, $value := get . $key | default dict }}{{ $_ := set $merged $field $value }}{{ end }}{{ end }}
{{- $_ := set $pod $key $merged }}
{{- end }}
{{- if hasKey $pod.podLabels "app.kubernetes.io/name" }}
{{- fail "podLabels cannot set app.kubernetes.io/name, which the selectors use: set nameOverride instead" }}
{{- end }}
{{- range $layers }}
{{- with .serviceAccountName }}{{ $_ := set $pod "serviceAccountName" . }}{{ end }}
{{- if kindIs "bool" .automountServiceAccountToken }}{{ $_ := set $pod "automountServiceAccountToken" .automountServiceAccountToken }}{{ end }}
{{- end }}
{{- $shared := has $kind (list "members" "observers") | ternary $values dict }}
{{- range $key := list "extraContainers" "extraInitContainers" "extraVolumes" "extraVolumeMounts" }}
{{- $_ := set $pod $key (concat (get $shared $key | default list) (get $own $key | default list)) }}
{{- end }}
{{- toYaml $pod }}
{{- end }}

{{/* A security context. Takes (list DEFAULTS OVERRIDES). A null in OVERRIDES removes the field. */}}
{{- define "quorate.overridden" -}}
{{- $context := first . }}
{{- range $field, $value := last . }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $context $field }}{{ else }}{{ $_ := set $context $field $value }}{{ end }}
{{- end -}}
securityContext: {{- toYaml $context | nindent 2 }}
{{- end }}

{{/* The metadata of the chart's own pods, which stay out of service meshes by default. Takes (list POD_VALUES NAME). */}}
{{- define "quorate.podMetadata" -}}
{{- $pod := first . }}{{ $labels := dict "istio.io/dataplane-mode" "none" }}
{{- /* This label would override both of Istio's other ways to opt in. */}}
{{- if not (or (hasKey $pod.podAnnotations "sidecar.istio.io/inject") (hasKey $pod.podLabels "istio.io/rev")) }}
{{- $_ := set $labels "sidecar.istio.io/inject" "false" }}
{{- end }}
{{- $defaults := dict "podLabels" $labels "podAnnotations" (dict "linkerd.io/inject" "disabled") }}
{{- include "quorate.applicationMetadata" (list (mergeOverwrite $defaults $pod) (last .)) }}
{{- end }}

{{/* Takes (list POD_VALUES NAME). */}}
{{- define "quorate.applicationMetadata" -}}
labels: {{- merge (dict "app.kubernetes.io/name" (last .)) (first .).podLabels | toYaml | nindent 2 }}
{{- with (first .).podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "quorate.pod" -}}
{{- $defaults := dict "fsGroup" 65532 "fsGroupChangePolicy" "OnRootMismatch" }}
{{- if .openShift }}{{ $defaults = omit $defaults "fsGroup" }}{{ end }}
{{- with .serviceAccountName -}}
serviceAccountName: {{ . | quote }}
{{ end -}}
automountServiceAccountToken: {{ .automountServiceAccountToken | default false }}
# Service links would inject QUORATE_* variables, which collide with Quorate's own settings.
enableServiceLinks: false
{{ include "quorate.overridden" (list $defaults .podSecurityContext) }}
{{- with .pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The security context of the chart's containers. Its defaults yield to the pod's, which they would otherwise hide. */}}
{{- define "quorate.restricted" -}}
{{- $defaults := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if .openShift }}{{ $defaults = omit $defaults "runAsUser" "runAsGroup" }}{{ end }}
{{- range keys .podSecurityContext }}{{ $_ := unset $defaults . }}{{ end }}
{{- $_ := set $defaults "allowPrivilegeEscalation" false }}
{{- $_ := set $defaults "readOnlyRootFilesystem" true }}
{{- $_ := set $defaults "capabilities" (dict "drop" (list "ALL")) }}
{{- include "quorate.overridden" (list $defaults .securityContext) }}
{{- end }}

{{/* Appends to a YAML list. Takes (list ITEMS INDENT). */}}
{{- define "quorate.append" -}}
{{- if first . }}{{ first . | toYaml | nindent (last .) }}{{ end }}
{{- end }}
