{{- $name := include "quorate.name" . }}
{{- $pod := include "quorate.podValues" (list . "members") | fromYaml }}
{{- $builtIn := eq .Values.tls.source "authority" }}
{{- $dnsCache := int .Values.members.dnsCacheSeconds }}
{{- $sleeps := and $dnsCache (include "quorate.since130" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- if $pod.openShift }}
  annotations: { quorate/openshift: "true" }
  {{- end }}
spec:
  serviceName: {{ $name }}-members
  # The pods listed in QUORATE_ENSEMBLE are the initial members. Additional pods wait for `quorate member add`.
  replicas: {{ include "quorate.replicas" . }}
  # Member ids start at 1, so the pod ordinals do too.
  ordinals:
    start: 1
  # The first start needs all initial members, so the pods must start in parallel.
  podManagementPolicy: Parallel
  # The controller syncs again after this time, which resumes a rollout that the disruption budget has held back.
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  template:
    metadata:
      {{- include "quorate.podMetadata" (list $pod $name) | nindent 6 }}
    spec:
      {{- include "quorate.pod" $pod | nindent 6 }}
      {{- include "quorate.placement" .Values.members }}
      terminationGracePeriodSeconds: {{ add 30 ($sleeps | empty | ternary 0 $dnsCache) }}
      # Two members on one node would fail together.
      affinity:
        podAntiAffinity:
          {{- if eq .Values.members.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: {{ $name }} }
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: {{ $name }} }
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.members.zoneSpread }}
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
      {{- with $pod.extraInitContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" . }}
          args: [serve, --log-format=json]
          env:
            - name: QUORATE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- include "quorate.podNamespace" . | nindent 12 }}
            - name: QUORATE_ENSEMBLE
              value: {{ include "quorate.ensemble" (list $name .Values.members.initial) }}
            # Additional pods find the ensemble through this name.
            - { name: QUORATE_JOIN, value: "{{ $name }}-members:7201" }
            - { name: QUORATE_FEED_ADDR, value: "{{ .Values.listenHost }}:7501" }
            {{- with include "quorate.imageListeners" (list . (dict "CLIENT" 7101 "PEER" 7201 "ADMIN" 7301)) }}{{ trim . | nindent 12 }}{{ end }}
            {{- if $builtIn }}
            - { name: QUORATE_TLS_AUTHORITY, value: /etc/quorate/authority.pem }
            # The host names that clients and Prometheus connect to.
            - name: QUORATE_TLS_NAMES
              value: {{ include "quorate.hosts" (list . $name "$(POD_NAMESPACE)") }},
                {{- include "quorate.hosts" (list . (printf "%s-$(QUORATE_ID)" $name) "$(POD_NAMESPACE)") }},
                {{- include "quorate.hosts" (list . (printf "%s-$(QUORATE_ID).%s-members" $name $name) "$(POD_NAMESPACE)") }}
                {{- range .Values.tls.extraNames }},{{ . }}{{ end }}
            {{- else }}
            {{- include "quorate.serverCertificate" (list . "member") | nindent 12 }}
            - { name: QUORATE_FEED_TO, value: "x509:CN={{ $name }}-observer" }
            # A shared certificate cannot name each observer's address, so there are no relays.
            - { name: QUORATE_FEED_MAX, value: "100" }
            {{- end }}
            {{- /* The built-in default is stricter than the same explicit value: it also checks the issuer. */}}
            {{- if not (and $builtIn (eq (join ";" .Values.operators) "x509:CN=operator")) }}
            {{- $operators := .Values.operators }}
            {{- if $builtIn }}{{ $operators = include "quorate.initOperator" . | printf "x509:CN=%s" | append $operators | uniq }}{{ end }}
            - { name: QUORATE_OPERATORS, value: {{ join ";" $operators | quote }} }
            {{- end }}
            {{- if and .Values.backup.enabled (not (toJson .Values.extraEnv | contains "QUORATE_BACKUP_CLIENTS")) }}
            - { name: QUORATE_BACKUP_CLIENTS, value: "x509:CN={{ if not $builtIn }}{{ $name }}-{{ end }}backup" }
            {{- end }}
            {{- include "quorate.env" (list . .Values.listenHost) | nindent 12 }}
          ports:
            {{- range include "quorate.clientPorts" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ .port }} }
            {{- end }}
            - { name: peer, containerPort: 7201 }
            - { name: admin, containerPort: 7301 }
            - { name: feed, containerPort: 7501 }
          {{- if $sleeps }}
          # A deleted pod leaves the Service {{ $name }} immediately, and keeps serving until no DNS cache has its address.
          lifecycle:
            preStop:
              sleep: { seconds: {{ $dnsCache }} }
          {{- end }}
          {{- if .Values.members.readinessNeedsQuorum }}
          {{- include "quorate.liveness" "/livez" | nindent 10 }}
          {{- include "quorate.readiness" "/readyz" | nindent 10 }}
          {{- else }}
          # A member answers reads and DNS from the time that it is first ready, even if it later loses the quorum. Rollouts and
          # Services therefore wait for /readyz through the startup probe, and the pod then stays ready while it is live.
          {{- include "quorate.liveness" "/readyz" | nindent 10 }}
          {{- include "quorate.readiness" "/livez" | nindent 10 }}
          {{- end }}
          {{- if and $dnsCache (not $sleeps) }}
            # Slows a rollout, so that a cached response for the Service {{ $name }} still has the address of a running pod.
            initialDelaySeconds: {{ $dnsCache }}
          {{- end }}
          resources: {{- toYaml .Values.members.resources | nindent 12 }}
          {{- include "quorate.restricted" $pod | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            {{- include "quorate.mounts" (list . $pod "authority") | nindent 12 }}
            {{- with include "quorate.accountMounts" . }}{{ trim . | nindent 12 }}{{ end }}
        {{- include "quorate.append" (list $pod.extraContainers 8) }}
      volumes:
        {{- include "quorate.volumes" (list . $pod "authority" (printf "%s-%s" $name (ternary "authority" "member" $builtIn))) | nindent 8 }}
        {{- with include "quorate.accountVolumes" . }}{{ trim . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.members.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.members.storage.size }}
