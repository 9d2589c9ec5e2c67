# Generated from deploy/helm/quorate by `.ci/deploy --generate`.
# An application with an observer in its pod, for Kubernetes 1.29 or later. Copy what you need into your own Deployment.
# It can run in any namespace, and connects to the ensemble in the namespace quorate.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: web }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: web
    spec:
      # Service links would inject QUORATE_* variables, which collide with Quorate's own settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      initContainers:
        # A native sidecar container: it starts before the application and stops after it. It has no readiness probe,
        # because an ensemble outage would remove every pod from its Service.
        - name: quorate
          restartPolicy: Always
          image: quorate:0.10.0
          args: [serve, --log-format=json]
          startupProbe:
            httpGet: { path: /livez, port: 7301, scheme: HTTPS }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 3600
          livenessProbe:
            httpGet: { path: /livez, port: 7301, scheme: HTTPS }
            timeoutSeconds: 5
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          env:
            - { name: QUORATE_JOIN, value: "quorate-members.quorate.svc:7501" }
            # Every observer is also a relay, so the capacity for observers grows with their number.
            - { name: QUORATE_FEED_ADDR, value: "[::]:7501" }
            - { name: QUORATE_CLIENT_ADDR, value: "127.0.0.1:7101" }
            - { name: QUORATE_SERVE_TLS_CA, value: /etc/quorate/ca.pem }
            - { name: QUORATE_SERVE_TLS_CERT, value: /etc/quorate/observer.pem }
            - { name: QUORATE_SERVE_TLS_KEY, value: /etc/quorate/observer-key.pem }
            - { name: QUORATE_OPERATORS, value: "x509:CN=operator" }
            - { name: QUORATE_ZOOKEEPER_ADDR, value: "127.0.0.1:2181" }
            - { name: QUORATE_HTTP_ADDR, value: "127.0.0.1:7601" }
            - { name: QUORATE_DEREGISTER_ON_STOP, value: "true" }
            - { name: QUORATE_CLIENT_SOCKET, value: /run/quorate/client.sock }
          volumeMounts:
            - { name: quorate-data, mountPath: /var/lib/quorate }
            - { name: quorate-socket, mountPath: /run/quorate }
            - { name: quorate-certificate, mountPath: /etc/quorate, readOnly: true }
      containers:
        - name: web
          image: web
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          env:
            # Over the socket, the session expires shortly after the application's process exits.
            - { name: QUORATE_ENDPOINT, value: "unix:///run/quorate/client.sock" }
            - { name: QUORATE_FALLBACK, value: "https://quorate.quorate.svc:7101" }
            - { name: QUORATE_TLS_CA, value: /etc/web/ca.pem }
            # A token gives the application the same identity on both routes. The socket does not use certificates.
            - { name: QUORATE_TOKEN_FILE, value: /etc/web/token }
          volumeMounts:
            - { name: quorate-socket, mountPath: /run/quorate, readOnly: true }
            - { name: web-credentials, mountPath: /etc/web, readOnly: true }
      volumes:
        - name: quorate-data
          emptyDir: {}
        - name: quorate-socket
          emptyDir: {}
        - name: quorate-certificate
          secret: { secretName: quorate-observer, defaultMode: 0440 }
        - name: web-credentials
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: web-token }
              # Only the CA certificate, and not the observer's key.
              - secret:
                  name: quorate-observer
                  items: [{ key: ca.pem, path: ca.pem }]
