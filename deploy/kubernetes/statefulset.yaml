# Generated from deploy/helm/quorate by `.ci/deploy --generate`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-members
  # The pods listed in QUORATE_ENSEMBLE are the initial members. Additional pods wait for `quorate member add`.
  replicas: 3
  # Member ids start at 1, so the pod ordinals do too.
  ordinals:
    start: 1
  # The first start needs all initial members, so the pods must start in parallel.
  podManagementPolicy: Parallel
  # The controller syncs again after this time, which resumes a rollout that the disruption budget has held back.
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: quorate }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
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
      terminationGracePeriodSeconds: 60
      # Two members on one node would fail together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: quorate }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: quorate }
      containers:
        - name: quorate
          image: quorate:0.10.0
          args: [serve, --log-format=json]
          env:
            - name: QUORATE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: QUORATE_ENSEMBLE
              value: 1=quorate-1.$(POD_NAMESPACE).svc:7201,2=quorate-2.$(POD_NAMESPACE).svc:7201,3=quorate-3.$(POD_NAMESPACE).svc:7201
            # Additional pods find the ensemble through this name.
            - { name: QUORATE_JOIN, value: "quorate-members:7201" }
            - { name: QUORATE_FEED_ADDR, value: "[::]:7501" }
            - { name: QUORATE_TLS_AUTHORITY, value: /etc/quorate/authority.pem }
            # The host names that clients and Prometheus connect to.
            - name: QUORATE_TLS_NAMES
              value: quorate,quorate.$(POD_NAMESPACE),quorate.$(POD_NAMESPACE).svc,quorate.$(POD_NAMESPACE).svc.cluster.local,quorate-$(QUORATE_ID),quorate-$(QUORATE_ID).$(POD_NAMESPACE),quorate-$(QUORATE_ID).$(POD_NAMESPACE).svc,quorate-$(QUORATE_ID).$(POD_NAMESPACE).svc.cluster.local,quorate-$(QUORATE_ID).quorate-members,quorate-$(QUORATE_ID).quorate-members.$(POD_NAMESPACE),quorate-$(QUORATE_ID).quorate-members.$(POD_NAMESPACE).svc,quorate-$(QUORATE_ID).quorate-members.$(POD_NAMESPACE).svc.cluster.local
            - { name: QUORATE_ZOOKEEPER_ADDR, value: "[::]:2181" }
            - { name: QUORATE_HTTP_ADDR, value: "[::]:7601" }
          ports:
            - { name: client, containerPort: 7101 }
            - { name: zookeeper, containerPort: 2181 }
            - { name: http, containerPort: 7601 }
            - { name: peer, containerPort: 7201 }
            - { name: admin, containerPort: 7301 }
            - { name: feed, containerPort: 7501 }
          # A deleted pod leaves the Service quorate immediately, and keeps serving until no DNS cache has its address.
          lifecycle:
            preStop:
              sleep: { seconds: 30 }
          # A member answers reads and DNS from the time that it is first ready, even if it later loses the quorum. Rollouts and
          # Services therefore wait for /readyz through the startup probe, and the pod then stays ready while it is live.
          startupProbe:
            httpGet: { path: /readyz, port: 7301, scheme: HTTPS }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 3600
          livenessProbe:
            httpGet: { path: /livez, port: 7301, scheme: HTTPS }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /livez, port: 7301, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 1Gi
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
            - { name: data, mountPath: /var/lib/quorate }
            - { name: authority, mountPath: /etc/quorate, readOnly: true }
      volumes:
        - name: authority
          secret: { secretName: quorate-authority, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
