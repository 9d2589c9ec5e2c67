# A service whose first three replicas form the ensemble. See docs/guides/embedded-member.md. Create its Secret first:
#
#   quorate tls init && quorate tls issue orders
#   kubectl create secret generic orders-quorate --from-file=authority.pem --from-file=ca.pem \
#     --from-file=orders.pem --from-file=orders-key.pem
#
# On Kubernetes 1.30 or later, also apply rollout-guard.yaml, so that a rollout does not stop a second member.
#
# At the first installation, create the ensemble once the pods are running: `kubectl exec orders-0 -- /orders quorate-init`,
# where /orders is the service's program. Do not automate that, or a loss of all volumes would lead to an empty ensemble.
apiVersion: v1
kind: Service
metadata:
  name: orders-members
spec:
  clusterIP: None
  # An operator must reach the members while the service is not ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: orders }
  ports:
    - { name: client, port: 7101, appProtocol: tls }
    - { name: peer, port: 7201, appProtocol: tls }
---
# Each member has a Service, whose address stays the same when the pod is replaced. With the pods' own names, a DNS
# cache would hide a restarted member from the others for 30 seconds.
apiVersion: v1
kind: Service
metadata:
  name: orders-0
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: orders-0 }
  ports: [{ name: client, port: 7101, appProtocol: tls }, { name: peer, port: 7201, appProtocol: tls }]
---
apiVersion: v1
kind: Service
metadata:
  name: orders-1
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: orders-1 }
  ports: [{ name: client, port: 7101, appProtocol: tls }, { name: peer, port: 7201, appProtocol: tls }]
---
apiVersion: v1
kind: Service
metadata:
  name: orders-2
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: orders-2 }
  ports: [{ name: client, port: 7101, appProtocol: tls }, { name: peer, port: 7201, appProtocol: tls }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
  # The policy in rollout-guard.yaml makes rollouts obey a budget that has this label.
  labels: { quorate/guards-rollouts: orders }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: orders }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  serviceName: orders-members
  # At least the three that QUORATE_MEMBER_ENSEMBLE lists. Further replicas are clients.
  replicas: 3
  # After all pods have stopped, none is ready until two are running.
  podManagementPolicy: Parallel
  # The controller syncs again after this time, which resumes a rollout that the disruption budget has held back.
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: orders }
  template:
    metadata:
      labels: { app.kubernetes.io/name: orders }
    spec:
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      # Two members on one node would fail together. An anti-affinity would also apply to the further replicas, and let
      # them keep a member from its node.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: orders }
            matchExpressions:
              - { key: apps.kubernetes.io/pod-index, operator: In, values: ["0", "1", "2"] }
      containers:
        - name: orders
          image: orders:1.0.0
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - { name: QUORATE_MEMBER_TLS_NAMES, value: $(POD_NAME).orders-members }
            - name: QUORATE_MEMBER_ENSEMBLE
              value: 1=orders-0:7201,2=orders-1:7201,3=orders-2:7201
            - { name: QUORATE_MEMBER_DATA_DIR, value: /var/lib/orders/member }
            - { name: QUORATE_MEMBER_TLS_AUTHORITY, value: /etc/quorate/authority.pem }
            - { name: QUORATE_MEMBER_TLS_ONLY, value: "true" }
            - { name: QUORATE_TLS_CA, value: /etc/quorate/ca.pem }
            - { name: QUORATE_TLS_CERT, value: /etc/quorate/orders.pem }
            - { name: QUORATE_TLS_KEY, value: /etc/quorate/orders-key.pem }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: management, containerPort: 8081 }
            - { name: client, containerPort: 7101 }
            - { name: peer, containerPort: 7201 }
          livenessProbe:
            httpGet: { path: /livez, port: management }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: management }
            periodSeconds: 2
          resources:
            # The member uses a quarter of the memory limit.
            limits: { memory: 1Gi }
            requests: { cpu: 500m, memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/orders }
            - { name: certificates, mountPath: /etc/quorate, readOnly: true }
            # For the application's temporary files.
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: certificates
          secret: { secretName: orders-quorate, defaultMode: 0440 }
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
