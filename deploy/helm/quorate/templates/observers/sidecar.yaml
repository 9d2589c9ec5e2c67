{{- if .Values.observers.sidecarExample }}
{{- $name := include "quorate.name" . }}
{{- $pod := include "quorate.podValues" (list . "observers") | fromYaml }}
{{- $domain := printf "%s.svc" .Release.Namespace }}
{{- $ca := (include "quorate.files" (list . "observer") | fromYaml).ca }}
{{- /* Clients of the socket use plaintext. */}}
{{- $socket := not .Values.tls.only }}
{{- $secret := printf "%s-observer" $name }}
{{- if eq .Values.tls.source "cert-manager" }}
{{- $secret = "web-observer" -}}
# A pod can mount only the Secrets of its own namespace. Members accept observers by this common name.
{{ include "quorate.certificate" (list . $secret (printf "%s-observer" $name) (list "localhost")) }}
---
{{ end -}}
# An application with an observer in its pod, for Kubernetes 1.29 or later. Copy what you need into your own Deployment.
# It can run in any namespace, and connects to the ensemble in the namespace {{ .Release.Namespace }}.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: web }
  template:
    metadata:
      {{- include "quorate.applicationMetadata" (list $pod "web") | nindent 6 }}
    spec:
      {{- include "quorate.pod" $pod | replace "automountServiceAccountToken: false\n" "" | nindent 6 }}
      initContainers:
        {{- include "quorate.append" (list $pod.extraInitContainers 8) }}
        # A native sidecar container: it starts before the application and stops after it. It has no readiness probe,
        # because an ensemble outage would remove every pod from its Service.
        - name: quorate
          restartPolicy: Always
          {{- include "quorate.observer" (list . $pod (printf "%s-members.%s" $name $domain) "127.0.0.1") | nindent 10 }}
            - { name: QUORATE_DEREGISTER_ON_STOP, value: "true" }
            {{- if $socket }}
            - { name: QUORATE_CLIENT_SOCKET, value: /run/quorate/client.sock }
            {{- end }}
          volumeMounts:
            - { name: quorate-data, mountPath: /var/lib/quorate }
            {{- if $socket }}
            - { name: quorate-socket, mountPath: /run/quorate }
            {{- end }}
            {{- include "quorate.mounts" (list . $pod "quorate-certificate") | nindent 12 }}
      containers:
        - name: web
          image: web
          {{- include "quorate.restricted" $pod | nindent 10 }}
          env:
            {{- if $socket }}
            # Over the socket, the session expires shortly after the application's process exits.
            - { name: QUORATE_ENDPOINT, value: "unix:///run/quorate/client.sock" }
            {{- else }}
            - { name: QUORATE_ENDPOINT, value: "https://localhost:7101" }
            {{- end }}
            - { name: QUORATE_FALLBACK, value: "https://{{ $name }}.{{ $domain }}:7101" }
            - { name: QUORATE_TLS_CA, value: /etc/web/{{ $ca }} }
            # A token gives the application the same identity on both routes. The socket does not use certificates.
            - { name: QUORATE_TOKEN_FILE, value: /etc/web/token }
          volumeMounts:
            {{- if $socket }}
            - { name: quorate-socket, mountPath: /run/quorate, readOnly: true }
            {{- end }}
            - { name: web-credentials, mountPath: /etc/web, readOnly: true }
        {{- include "quorate.append" (list $pod.extraContainers 8) }}
      volumes:
        - name: quorate-data
          emptyDir: {}
        {{- if $socket }}
        - name: quorate-socket
          emptyDir: {}
        {{- end }}
        {{- include "quorate.volumes" (list . $pod "quorate-certificate" $secret) | nindent 8 }}
        - name: web-credentials
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: web-token }
              # Only the CA certificate, and not the observer's key.
              - secret:
                  name: {{ $secret }}
                  items: [{ key: {{ $ca }}, path: {{ $ca }} }]
{{- end }}
