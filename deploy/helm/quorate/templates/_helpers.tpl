{{/* Selectors use only this name, because they are immutable and must match those of the plain manifests. */}}
{{- define "quorate.name" -}}
{{- $name := .Values.nameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "invalid name %q: set nameOverride to at most 40 lower-case letters, digits and hyphens, starting with a letter" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "quorate.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Overrides the image's listen addresses if `listenHost` differs from them. Takes (list ROOT PORTS_BY_NAME). */}}
{{- define "quorate.imageListeners" -}}
{{- $host := (first .).Values.listenHost }}
{{- if ne $host "[::]" }}
{{- range $name, $port := last . }}
- { name: QUORATE_{{ $name }}_ADDR, value: "{{ $host }}:{{ $port }}" }
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.replicas" -}}
{{- $members := .Values.members -}}
{{- $replicas := kindIs "invalid" $members.replicas | ternary $members.initial $members.replicas | int -}}
{{- if and (gt $replicas 0) (lt $replicas (int $members.initial)) -}}
{{- fail "members.replicas is less than members.initial: remove the members with `quorate member remove`, then lower both" -}}
{{- end -}}
{{- $replicas -}}
{{- end }}

{{/* The member list for ids 1 to N. The container must define POD_NAMESPACE before it. Takes (list NAME N). */}}
{{- define "quorate.ensemble" -}}
{{- $name := first . -}}
{{- range $id := untilStep 1 (add1 (last .) | int) 1 -}}
{{ if gt $id 1 }},{{ end }}{{ $id }}={{ $name }}-{{ $id }}.$(POD_NAMESPACE).svc:7201
{{- end -}}
{{- end }}

{{/* The plain manifests do not know their namespace, so the kubelet fills it in. */}}
{{- define "quorate.podNamespace" -}}
- name: POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
{{- end }}

{{/* "true" if the cluster has admission policies and the `sleep` action of lifecycle hooks, and otherwise empty. */}}
{{- define "quorate.since130" -}}
{{ if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}true{{ end }}
{{- end }}

{{/*
"true" if the pods must meet OpenShift's restricted constraint, and otherwise empty. An existing installation keeps its
mode, because its files have an owner and its clients may use the socket.
*/}}
{{- define "quorate.openShift" -}}
{{- if kindIs "bool" .Values.openShift }}
{{- if .Values.openShift }}true{{ end }}
{{- else if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) }}
{{- if or (not $existing) (dig "metadata" "annotations" "quorate/openshift" "" $existing) }}true{{ end }}
{{- end }}
{{- end }}

{{/* "true" if the DaemonSet runs, and otherwise empty. */}}
{{- define "quorate.hasObservers" -}}
{{- $enabled := .Values.observers.enabled }}
{{- if kindIs "bool" $enabled | ternary $enabled .Values.clients }}true{{ end }}
{{- end }}

{{/* "true" if the namespace's Pod Security level forbids hostPath volumes, and otherwise empty. Takes its name. */}}
{{- define "quorate.forbidsHostPaths" -}}
{{- $level := lookup "v1" "Namespace" "" . | dig "metadata" "labels" "pod-security.kubernetes.io/enforce" "" }}
{{- if has $level (list "baseline" "restricted") }}true{{ end }}
{{- end }}

{{/* Every spelling of a name in the cluster's DNS, separated by commas. Takes (list ROOT NAME NAMESPACE). */}}
{{- define "quorate.hosts" -}}
{{- $host := index . 1 }}{{ $qualified := printf "%s.%s" $host (last .) -}}
{{ $host }},{{ $qualified }},{{ $qualified }}.svc,{{ $qualified }}.svc.{{ (first .).Values.clusterDomain }}
{{- end }}

{{/* The file names in a certificate's Secret, as YAML. Takes (list ROOT ROLE). */}}
{{- define "quorate.files" -}}
{{- if eq (first .).Values.tls.source "cert-manager" -}}
{ca: ca.crt, cert: tls.crt, key: tls.key}
{{- else -}}
{ca: ca.pem, cert: {{ last . }}.pem, key: {{ last . }}-key.pem}
{{- end -}}
{{- end }}

{{/* The common name with which the Job NAME-init authenticates under the built-in CA. The members accept it as an operator. */}}
{{- define "quorate.initOperator" -}}
{{ has "x509:CN=operator" .Values.operators | ternary "operator" (printf "%s-init" (include "quorate.name" .)) }}
{{- end }}

{{/* Takes .Values.members or .Values.observers. */}}
{{- define "quorate.placement" -}}
{{- range $key, $value := pick . "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{- dict $key $value | toYaml | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the path that the startup probe waits for. It allows an hour, to load a large tree or to wait for other members. */}}
{{- define "quorate.liveness" -}}
startupProbe:
  httpGet: { path: {{ . }}, port: 7301, scheme: HTTPS }
  periodSeconds: 1
  timeoutSeconds: 2
  failureThreshold: 3600
livenessProbe:
  httpGet: { path: /livez, port: 7301, scheme: HTTPS }
  timeoutSeconds: 5
{{- end }}

{{/* Takes the path of the probe. */}}
{{- define "quorate.readiness" -}}
readinessProbe:
  httpGet: { path: {{ . }}, port: 7301, scheme: HTTPS }
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 2
{{- end }}

{{/* Takes (list ROOT ROLE). */}}
{{- define "quorate.serverCertificate" -}}
{{- $files := include "quorate.files" . | fromYaml -}}
- { name: QUORATE_SERVE_TLS_CA, value: /etc/quorate/{{ $files.ca }} }
- { name: QUORATE_SERVE_TLS_CERT, value: /etc/quorate/{{ $files.cert }} }
- { name: QUORATE_SERVE_TLS_KEY, value: /etc/quorate/{{ $files.key }} }
{{- end }}

{{/* The settings that members and observers share. Takes (list ROOT HOST), where clients connect to HOST. */}}
{{- define "quorate.env" -}}
{{- $host := last . }}{{ with (first .).Values -}}
- { name: QUORATE_ZOOKEEPER_ADDR, value: "{{ $host }}:2181" }
{{- if .tls.only }}
- { name: QUORATE_TLS_ONLY, value: "true" }
{{- end }}
{{- if .http.enabled }}
- { name: QUORATE_HTTP_ADDR, value: "{{ $host }}:7601" }
{{- with .http.checkNetworks }}
- { name: QUORATE_CHECK_NETWORKS, value: {{ join "," . | quote }} }
{{- end }}
{{- end }}
{{- if .dns.enabled }}
- { name: QUORATE_DNS_ADDR, value: "{{ $host }}:7701" }
- { name: QUORATE_DNS_DOMAIN, value: {{ .dns.domain | quote }} }
{{- if ne $host "127.0.0.1" }}
- { name: QUORATE_DNS_ALLOW, value: {{ join "," .dns.allow | required "dns.allow is empty: list the networks that may send queries" | quote }} }
{{- end }}
{{- end }}
{{- if .dns.tokenSecret }}
- { name: QUORATE_GATEWAY_TOKEN_FILE, value: /etc/quorate-gateway/token }
{{- end }}
{{- if and .clients (ne $host "127.0.0.1") }}
- { name: QUORATE_SERVICE_ACCOUNTS, value: /etc/quorate-clients/accounts.toml }
{{- end }}
{{- with .extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}

{{/* A server's mounts, except for its data. Takes (list ROOT POD_VALUES CERTIFICATE_VOLUME). */}}
{{- define "quorate.mounts" -}}
- { name: {{ last . }}, mountPath: /etc/quorate, readOnly: true }
{{- if (first .).Values.dns.tokenSecret }}
- { name: quorate-gateway, mountPath: /etc/quorate-gateway, readOnly: true }
{{- end }}
{{- include "quorate.append" (list (index . 1).extraVolumeMounts 0) }}
{{- end }}

{{/* Takes (list ROOT POD_VALUES CERTIFICATE_VOLUME SECRET). */}}
{{- define "quorate.volumes" -}}
- name: {{ index . 2 }}
  secret: { secretName: {{ last . }}, defaultMode: 0440 }
{{- with (first .).Values.dns.tokenSecret }}
- name: quorate-gateway
  secret: { secretName: {{ . }}, defaultMode: 0440 }
{{- end }}
{{- include "quorate.append" (list (index . 1).extraVolumes 0) }}
{{- end }}

{{/* A Service's ports for clients. Without appProtocol, Istio would parse the port named `http` as plaintext HTTP. */}}
{{- define "quorate.clientPorts" -}}
- { name: client, port: 7101, appProtocol: tls }
- { name: zookeeper, port: 2181, appProtocol: tls }
{{- if .Values.http.enabled }}
- { name: http, port: 7601, appProtocol: https }
{{- end }}
{{- end }}

{{- define "quorate.dnsPorts" -}}
- { name: dns, port: 7701, protocol: UDP, appProtocol: udp }
- { name: dns-tcp, port: 7701, protocol: TCP, appProtocol: tcp }
{{- end }}

{{/* Takes (list ROOT SECRET COMMON_NAME HOSTS). A certificate without hosts is for a client. */}}
{{- define "quorate.certificate" -}}
{{- $hosts := last . -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ index . 1 }}
spec:
  secretName: {{ index . 1 }}
  commonName: {{ index . 2 }}
  {{- if $hosts }}
  dnsNames: {{- toYaml $hosts | nindent 4 }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  usages: [digital signature, client auth{{ if $hosts }}, server auth{{ end }}]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  # Renews with 40 of 90 days left, so that servers never reach their 30-day expiry warning.
  duration: 2160h
  renewBefore: 960h
  issuerRef: {{- toYaml (first .).Values.tls.issuerRef | nindent 4 }}
{{- end }}

{{/* The ingress rules that members and observers share. */}}
{{- define "quorate.ingress" -}}
# Clients and observers.
- from:
    - podSelector: {}
    {{- range include "quorate.clientNamespaces" . | fromYamlArray }}
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: {{ quote . }} }
    {{- end }}
    {{- with .Values.networkPolicy.extraClients }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  ports:
    - port: 7101
    - port: 2181
    - port: 7501
    {{- if .Values.http.enabled }}
    - port: 7601
    {{- end }}
# Probes and Prometheus, from any source.
- ports:
    - port: 7301
{{- if .Values.dns.enabled }}
# The cluster's resolver runs in another namespace. The server enforces dns.allow.
- ports:
    - { port: 7701, protocol: UDP }
    - { port: 7701, protocol: TCP }
{{- end }}
{{- end }}

{{- define "quorate.observerResources" -}}
{{- $inherited := dict "limits" (pick (.Values.members.resources.limits | default dict) "memory") }}
{{- mergeOverwrite $inherited .Values.observers.resources | toYaml }}
{{- end }}

{{/* The fields that the DaemonSet's container and the sidecar share. Takes (list ROOT POD_VALUES UPSTREAM HOST). */}}
{{- define "quorate.observer" -}}
{{- $root := first . }}{{ $values := $root.Values -}}
image: {{ include "quorate.image" $root }}
args: [serve, --log-format=json]
{{ include "quorate.liveness" "/livez" }}
resources: {{- include "quorate.observerResources" $root | nindent 2 }}
{{ include "quorate.restricted" (index . 1) }}
env:
  - { name: QUORATE_JOIN, value: "{{ index . 2 }}:7501" }
  {{- if eq $values.tls.source "authority" }}
  # Every observer is also a relay, so the capacity for observers grows with their number.
  - { name: QUORATE_FEED_ADDR, value: "{{ $values.listenHost }}:7501" }
  {{- end }}
  - { name: QUORATE_CLIENT_ADDR, value: "{{ last . }}:7101" }
  {{- with include "quorate.imageListeners" (list $root (dict "PEER" 7201 "ADMIN" 7301)) }}{{ trim . | nindent 2 }}{{ end }}
  {{- include "quorate.serverCertificate" (list $root "observer") | nindent 2 }}
  - { name: QUORATE_OPERATORS, value: {{ join ";" $values.operators | quote }} }
  {{- include "quorate.env" . | nindent 2 }}
{{- end }}
