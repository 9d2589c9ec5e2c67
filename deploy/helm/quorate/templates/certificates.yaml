{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "quorate.name" . }}
{{- $_ := required "tls.issuerRef.name is empty: name the cert-manager issuer" .Values.tls.issuerRef.name }}
{{- $members := include "quorate.hosts" (list . $name .Release.Namespace) | splitList "," }}
{{- $members = concat $members (list "localhost" (printf "%s-members" $name)) .Values.tls.extraNames }}
{{- /* Every possible pod is listed, so that scaling does not wait for a new certificate. */}}
{{- range $id := untilStep 1 10 1 }}
{{- $pod := printf "%s-%d.%s-members" $name $id $name }}
{{- $members = include "quorate.hosts" (list $ $pod $.Release.Namespace) | splitList "," | concat $members }}
{{- end }}
{{- $observers := append (include "quorate.hosts" (list . (printf "%s-local" $name) .Release.Namespace) | splitList ",") "localhost" }}
{{- $roles := dict "member" $members "observer" $observers }}
{{- if .Values.monitoring.enabled }}{{ $_ := set $roles "prometheus" list }}{{ end }}
{{- if .Values.backup.enabled }}{{ $_ := set $roles "backup" list }}{{ end }}
{{- range $role, $hosts := $roles }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $role }}
spec:
  secretName: {{ $name }}-{{ $role }}
  commonName: {{ $name }}-{{ $role }}
  {{- if $hosts }}
  dnsNames: {{- toYaml $hosts | nindent 4 }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  usages: [digital signature, client auth{{ if $hosts }}, server auth{{ end }}]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  # Renews with 40 of 90 days left, so that servers never reach their 30-day expiry warning.
  duration: 2160h
  renewBefore: 960h
  issuerRef: {{- toYaml $.Values.tls.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
