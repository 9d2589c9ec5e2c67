{{- if .Values.observers.sidecarExample }}
{{- $name := include "quorate.name" . }}
{{- $files := include "quorate.files" (list . "web") | fromYaml -}}
# An application with an observer in its pod, for Kubernetes 1.29 or later. Copy what you need into your own Deployment.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: web }
  template:
    metadata:
      labels: { app.kubernetes.io/name: web }
    spec:
      {{- include "quorate.pod" . | replace "automountServiceAccountToken: false\n" "" | nindent 6 }}
      initContainers:
        # A native sidecar container: it starts before the application and stops after it. It has no readiness probe,
        # because an ensemble outage would remove every pod from its Service.
        - name: quorate
          restartPolicy: Always
          {{- include "quorate.observer" (list . "127.0.0.1") | nindent 10 }}
            - { name: QUORATE_DEREGISTER_ON_STOP, value: "true" }
      containers:
        - name: web
          image: web
          env:
            - { name: QUORATE_ENDPOINT, value: "https://127.0.0.1:7101" }
            - { name: QUORATE_FALLBACK, value: "https://{{ $name }}:7101" }
            - { name: QUORATE_TLS_CA, value: /etc/web/{{ $files.ca }} }
            - { name: QUORATE_TLS_CERT, value: /etc/web/{{ $files.cert }} }
            - { name: QUORATE_TLS_KEY, value: /etc/web/{{ $files.key }} }
          volumeMounts:
            - { name: certificate, mountPath: /etc/web, readOnly: true }
      volumes:
        - name: quorate-data
          emptyDir: {}
        {{- include "quorate.volumes" (list . "quorate-certificate" (printf "%s-observer" $name)) | nindent 8 }}
        - name: certificate
          secret: { secretName: web-certificate, defaultMode: 0440 }
{{- end }}
