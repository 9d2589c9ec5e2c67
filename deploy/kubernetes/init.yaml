# Generated from deploy/helm/quorate by `.ci/deploy --generate`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate-init
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: quorate-init
rules:
  - {"apiGroups":[""],"resources":["configmaps"],"verbs":["create"]}
  - {"apiGroups":[""],"resourceNames":["quorate-initialized"],"resources":["configmaps"],"verbs":["get"]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: quorate-init
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: quorate-init }
subjects:
  - { kind: ServiceAccount, name: quorate-init }
---
# Runs `quorate init`, unless the ConfigMap quorate-initialized exists, and then creates that ConfigMap.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each revision has its own.
  name: quorate-init-d165f3bd
  labels: { app.kubernetes.io/name: quorate-init }
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate-init
        istio.io/dataplane-mode: none
        sidecar.istio.io/inject: "false"
      annotations:
        linkerd.io/inject: disabled
    spec:
      restartPolicy: Never
      serviceAccountName: "quorate-init"
      automountServiceAccountToken: true
      # Service links would inject QUORATE_* variables, which collide with Quorate's own settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      initContainers:
        - name: prepare
          image: quorate:0.10.0
          args:
            - tls
            - issue
            - operator
            - --authority=/etc/quorate/authority.pem
            - --days=1
            - --dir=/tmp
          resources:
            limits:
              memory: 128Mi
            requests:
              cpu: 10m
              memory: 32Mi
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
          volumeMounts: [{ name: tmp, mountPath: /tmp }, { name: certificate, mountPath: /etc/quorate, readOnly: true }]
      containers:
        - name: quorate
          image: quorate:0.10.0
          args:
            - __kubernetes
            - init
            - quorate
            - --wait=1h
            - --endpoint=https://quorate-1:7101
            - --tls-ca=/etc/quorate/authority.pem
            - --tls-cert=/tmp/operator.pem
            - --tls-key=/tmp/operator-key.pem
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          resources:
            limits:
              memory: 128Mi
            requests:
              cpu: 10m
              memory: 32Mi
          terminationMessagePolicy: FallbackToLogsOnError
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
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: certificate, mountPath: /etc/quorate, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: certificate
          secret:
            defaultMode: 288
            secretName: quorate-authority
