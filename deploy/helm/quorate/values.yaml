# The prefix of every resource name, and the pods' app.kubernetes.io/name label. Defaults to the release name.
nameOverride: ""

image:
  # The image that you built from deploy/container/Dockerfile.
  repository: quorate
  # Defaults to the chart's appVersion.
  tag: ""
  pullSecrets: []

# The service accounts that may connect, each with its own identity. Their namespaces must exist, and get the
# ConfigMaps NAME-client and NAME-ca. See docs/operations/kubernetes.md#connect-a-service.
# You must be allowed to create ConfigMaps and Roles there. Remove an entry before you delete its namespace.
# Two ensembles can serve one namespace only if their releases have different names.
clients: []
#  - namespace: shop
#    # Defaults to all service accounts of the namespace.
#    serviceAccount: shop
#    # Whether the namespace's pods mount the observers' socket. Defaults to true if its Pod Security level allows that.
#    # Set it to false if another policy forbids hostPath volumes, or if Helm cannot read the level, as in Argo CD.
#    socket: false

# Omits the default user and group ids and the hostPath volumes, which OpenShift's restricted constraint rejects.
# Defaults to true for a new installation on a cluster with the API security.openshift.io/v1. Ids that you set still apply.
openShift: null

clusterDomain: cluster.local

# "[::]" accepts both IPv4 and IPv6. Use "0.0.0.0" if IPv4 pods have net.ipv6.bindv6only=1.
listenHost: "[::]"

members:
  # The number of members of a new ensemble: 1, 3, 5 or 7. The Job NAME-init creates it once all of them are running.
  initial: 3
  # The number of pods. Defaults to `initial`. Additional pods wait for `quorate member add`.
  # After you scale down, you can keep the volumes of the removed members, because their data is never reused.
  replicas: null
  # `required` runs at most one member per node. Use `preferred` only to try the chart on a cluster with too few nodes.
  antiAffinity: required
  # `DoNotSchedule` enforces an even spread over zones, and excludes nodes that have no zone label.
  zoneSpread: ScheduleAnyway
  # Kubernetes does not allow changing these after the installation.
  storage:
    size: 10Gi
    className: ""
  # A member detects its memory limit, and the tree gets 3/16 of it. See docs/reference/limits.md#sizing-a-member.
  resources:
    requests: { cpu: 500m, memory: 1Gi }
    limits: { memory: 1Gi }
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  # Marks a member that has lost contact with the quorum as not ready, so that the PodDisruptionBudget counts it as
  # unavailable. The Service NAME then has no endpoints during a quorum loss, even for reads.
  # NAME-dns then routes to every member, even one that is down.
  # Prefer it if nodes are drained automatically and HTTP clients use observers.
  readinessNeedsQuorum: false
  # What stops a rollout while a member is down. `policy` installs a ValidatingAdmissionPolicy, which needs Kubernetes
  # 1.30 and a cluster administrator. `helm` only makes `helm upgrade` fail. `none` lets the rollout stop a second member.
  rolloutGuard: policy
  # How long the cluster's DNS caches a response. A deleted pod leaves the Service NAME first, and keeps serving for this
  # time, until no DNS cache has its address.
  dnsCacheSeconds: 30
  # Also accepts the keys under "Pod settings" below.

observers:
  # Runs an observer on every node, behind the Service NAME-local. Defaults to true if `clients` has an entry.
  # With false, even if `--reuse-values` carries it over, clients use the members, and HTTP clients depend on member 1.
  enabled: null
  # Renders an example Deployment with an observer in its pod. Use it with `helm template`.
  sidecarExample: false
  # The directory on each node in which the DaemonSet keeps its data, so that HTTP registrations and locks outlive a pod.
  # Each pod gets an emptyDir if it is "", with `openShift`, or under the baseline or restricted Pod Security level.
  hostPath: /var/lib/quorate-observers
  # An image with a POSIX shell, which runs as root to make the observer the owner of its directory.
  initImage: busybox:1.37
  # An observer holds the whole tree, so its memory limit defaults to the members'. Raise the request as the tree grows.
  # With less CPU, it can start too slowly on a busy node to keep its HTTP locks.
  resources:
    requests: { cpu: 100m, memory: 128Mi }
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  # Also accepts the keys under "Pod settings" below.

tls:
  # `authority` uses the built-in CA in the Secret NAME-authority. `cert-manager` requests certificates from `issuerRef`.
  # Their common names are NAME-member, NAME-observer, NAME-prometheus and NAME-backup. Observers cannot be relays with
  # a shared cert-manager certificate, which limits them to 100 per member.
  source: authority
  # With `authority`, Jobs create the Secrets that are missing, and renew those that they have created.
  # They run every month and at each `helm upgrade`. With `monitoring`, QuorateCertificateRenewalOverdue fires if no
  # monthly run has succeeded for 32 days. On OpenShift, it also fires if the first run fails.
  createSecrets: true
  # Allows creating NAME-authority although members' volumes exist. Every client then needs the new CA.
  # Otherwise, the Job fails if that Secret is lost. Restore the Secret, or set this for one upgrade.
  allowNewAuthority: false
  # An issuer that fills in ca.crt, such as a CA or Vault issuer. Sidecars in other namespaces need a ClusterIssuer.
  issuerRef:
    name: ""
    kind: Issuer
    group: cert-manager.io
  # Additional DNS names for the members' certificates.
  extraNames: []
  # Rejects plaintext from inside the pod too, such as that of `kubectl port-forward`, even with a token.
  # The observers then have no socket.
  only: false

# The identities that have all permissions. With the built-in CA, the Job NAME-init authenticates as x509:CN=operator. If you
# omit that identity, the members also accept x509:CN=NAME-init.
operators: ["x509:CN=operator"]

# The HTTP API and the web console, on port 7601.
http:
  enabled: true
  # Networks that health checks may probe, in addition to the address of the caller that registered them.
  checkNetworks: []
  # The default TTL of the HTTP locks of `clients`, which get it in QUORATE_LOCK_TTL_MS. Restart them after a change.
  # Servers clamp it to their range of session timeouts, 4 to 40 s by default. See docs/operations/kubernetes.md#daemonset.
  lockTtlSeconds: 40

# DNS for registered services, on port 7701 and behind the Service NAME-dns. Queries are not authenticated.
# Configure the cluster's resolver to forward `domain` to that Service.
dns:
  enabled: false
  domain: quorate.internal
  # The networks that may send queries, usually the pod network. Required.
  allow: []
  # A Secret whose key `token` holds the access token with which DNS reads services under an access policy.
  # Without it, DNS needs a rule for `local`, which also admits port forwards. See docs/operations/security.md#the-dns-port.
  tokenSecret: ""

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may connect in addition to the pods of this namespace.
  extraClients: []

# ServiceMonitors and a PrometheusRule for the Prometheus Operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
  interval: 15s

# The members get the CronJob's identity in --backup-clients, so backups need no rule in the access policy.
backup:
  enabled: false
  schedule: "17 3 * * *"
  # With `monitoring`, QuorateBackupOverdue fires if the last successful backup is older, or if none has succeeded in that time.
  # On OpenShift, the first backup must succeed within 15 minutes of its scheduled time.
  # Keep it above the schedule's longest interval.
  maxAgeHours: 26
  # An existing PersistentVolumeClaim. The chart does not own it, so backups outlive the release. Required.
  claimName: ""
  # The number of backups to keep.
  keep: 14
  # An image with a POSIX shell, which deletes the older backups.
  pruneImage: busybox:1.37
  # Also accepts the keys under "Pod settings" below. extraContainers start after the backup has been saved, and must
  # exit, so add a long-running one to extraInitContainers with `restartPolicy: Always`.
  # extraContainers:
  #   - name: upload
  #     image: registry.example.com/upload
  #     volumeMounts: [{ name: backups, mountPath: /backups }]

# Renders a Job that works on the volume of one stopped member. Use it with `helm template`.
recovery:
  # The member's id. Without the next two values, the Job only prints what the volume contains.
  member: null
  # Creates a new ensemble from the member's data.
  acceptLoss: false
  # Creates a new ensemble from this file on `backup.claimName`.
  backupFile: ""
  # Restores that file as a test copy, which is unrelated to the original ensemble and has no service registrations.
  separate: false
  # Creates the ensemble although the data is ahead of the node's clock. Check that clock first.
  trustClock: false
  # Also accepts the keys under "Pod settings" below.

# The pods that create the Secrets and the ensemble, and the pod of `helm test`.
jobs:
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 128Mi }
  # Also accepts the keys under "Pod settings" below, except for the service account.

# Added to the members and the observers, for other settings in docs/reference/configuration.md.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Pod settings. These apply to every pod, and `members`, `observers`, `backup`, `recovery` and `jobs` can override them
# key by key. The sidecar example uses those of `observers`, and the recovery Job inherits the members' security contexts.
# Those sections also accept extraContainers, extraInitContainers, extraVolumes and extraVolumeMounts. The mounts are
# added to the container that runs `quorate`.
# The pods opt out of Istio and Linkerd unless these opt in. See docs/operations/kubernetes.md#service-meshes.
podLabels: {}
podAnnotations: {}
# An existing ServiceAccount, which needs no role. With `clients`, servers use its token to read the cluster's signing keys.
serviceAccountName: ""
automountServiceAccountToken: null
# Each field replaces the chart's default, and null removes it. By default, containers run as user and group 65532, which
# is also the fsGroup, and meet the restricted Pod Security level.
# A null has no effect in a parent chart's values. If you change the user of existing members, change fsGroup too.
podSecurityContext: {}
securityContext: {}
