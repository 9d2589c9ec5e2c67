{{/* `members.rolloutGuard`, or `helm` instead of `policy` if the cluster has no admission policies. */}}
{{- define "quorate.rolloutGuard" -}}
{{- $guard := .Values.members.rolloutGuard }}
{{- if and (eq $guard "policy") (not (include "quorate.since130" .)) }}helm{{ else }}{{ $guard }}{{ end }}
{{- end }}

{{/*
Fails if a rollout that starts now would stop a second member. A rollout begins with the last pod, so it may replace
that pod if it is the one that is down. Without a quorum, there is nothing left to protect.
*/}}
{{- define "quorate.checkRollout" -}}
{{- $name := include "quorate.name" . }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $replicas := dig "spec" "replicas" 0 $set | int }}
{{- $down := list }}
{{- range $id := untilStep 1 (add1 $replicas | int) 1 }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id) }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}{{ end }}
{{- if or (not $isReady) (dig "metadata" "deletionTimestamp" "" $pod) }}{{ $down = printf "%s-%d" $name $id | append $down }}{{ end }}
{{- end }}
{{- $hasQuorum := lt (mul 2 (len $down)) $replicas }}
{{- if and $down $hasQuorum (not (has (printf "%s-%d" $name $replicas) $down)) (include "quorate.replicas" . | int) }}
{{- fail (printf "a rollout would stop another member while %s is not ready: wait until it is, or pass --set members.rolloutGuard=none" (join ", " $down)) }}
{{- end }}
{{- end }}
