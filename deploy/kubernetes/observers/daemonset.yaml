# Generated from deploy/helm/quorate by `.ci/deploy --generate`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate-observer
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: quorate-observer }
  policyTypes: [Ingress]
  ingress:
    # Clients and observers.
    - from:
        - podSelector: {}
      ports:
        - port: 7101
        - port: 2181
        - port: 7501
        - port: 7601
    # Probes and Prometheus, from any source.
    - ports:
        - port: 7301
---
# Runs an observer on every node. Pods reach the observer on their own node at https://quorate-local:7101.
apiVersion: v1
kind: Service
metadata:
  name: quorate-local
  labels: { app.kubernetes.io/name: quorate-local }
spec:
  internalTrafficPolicy: Local
  # An observer answers reads and DNS without a quorum, and a node has no other endpoint that could take its traffic.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: quorate-observer }
  ports:
    - { name: client, port: 7101, appProtocol: tls }
    - { name: zookeeper, port: 2181, appProtocol: tls }
    - { name: http, port: 7601, appProtocol: https }
    - { name: admin, port: 7301, appProtocol: https }
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: quorate-observer
  annotations: { quorate/installation: "default" }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: quorate-observer }
  # Do not set maxSurge: two observers cannot share a data directory.
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate-observer
        istio.io/dataplane-mode: none
        sidecar.istio.io/inject: "false"
      annotations:
        linkerd.io/inject: disabled
    spec:
      automountServiceAccountToken: false
      # Service links would inject QUORATE_* variables, which collide with Quorate's own settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      # HTTP locks and registrations expire unless the next pod starts soon. Killing an observer is safe.
      terminationGracePeriodSeconds: 3
      initContainers:
        # The kubelet creates the directory for root, and does not apply fsGroup to it.
        - name: own-data
          image: busybox:1.37
          command:
            - sh
            - -ec
            - chmod 700 .; chown -hR 65532:65532 .
          workingDir: /var/lib/quorate
          env:
            - name: OBSERVER_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL], add: [CHOWN, DAC_OVERRIDE, FOWNER] }
            seccompProfile: { type: RuntimeDefault }
          volumeMounts:
            - { name: quorate-data, mountPath: /var/lib/quorate, subPathExpr: "$(OBSERVER_NAMESPACE)/quorate/default" }
      containers:
        - name: quorate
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
            - { name: QUORATE_JOIN, value: "quorate-members:7501" }
            # Every observer is also a relay, so the capacity for observers grows with their number.
            - { name: QUORATE_FEED_ADDR, value: "[::]:7501" }
            - { name: QUORATE_CLIENT_ADDR, value: "[::]:7101" }
            - { name: QUORATE_SERVE_TLS_CA, value: /etc/quorate/ca.pem }
            - { name: QUORATE_SERVE_TLS_CERT, value: /etc/quorate/observer.pem }
            - { name: QUORATE_SERVE_TLS_KEY, value: /etc/quorate/observer-key.pem }
            - { name: QUORATE_OPERATORS, value: "x509:CN=operator" }
            - { name: QUORATE_ZOOKEEPER_ADDR, value: "[::]:2181" }
            - { name: QUORATE_HTTP_ADDR, value: "[::]:7601" }
            - name: OBSERVER_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Clients that have no other endpoint keep running, so waiting for them would only delay the next pod.
            - { name: QUORATE_LEAVE_WITHIN_MS, value: "1000" }
          ports:
            - { name: admin, containerPort: 7301 }
          readinessProbe:
            httpGet: { path: /readyz, port: 7301, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          volumeMounts:
            - { name: quorate-data, mountPath: /var/lib/quorate, subPathExpr: "$(OBSERVER_NAMESPACE)/quorate/default" }
            - { name: quorate-certificate, mountPath: /etc/quorate, readOnly: true }
      volumes:
        - name: quorate-data
          hostPath: { path: "/var/lib/quorate-observers", type: DirectoryOrCreate }
        - name: quorate-certificate
          secret: { secretName: quorate-observer, defaultMode: 0440 }
