{{- if include "quorate.hasObservers" . }}
{{- $name := include "quorate.name" . }}
{{- $pod := include "quorate.podValues" (list . "observers") | fromYaml }}
{{- $hostPath := include "quorate.hostPath" . }}
{{- $socketDirectory := include "quorate.socketDirectory" . }}
{{- $setsDrain := toJson .Values.extraEnv | contains "QUORATE_LEAVE_WITHIN_MS" }}
{{- $installation := include "quorate.installation" . }}
{{- $directory := printf "$(OBSERVER_NAMESPACE)/%s/%s" $name $installation -}}
# Runs an observer on every node. Pods reach the observer on their own node at https://{{ $name }}-local:7101.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-local
  labels: { app.kubernetes.io/name: {{ $name }}-local }
spec:
  internalTrafficPolicy: Local
  # An observer answers reads and DNS without a quorum, and a node has no other endpoint that could take its traffic.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: {{ $name }}-observer }
  ports:
    {{- include "quorate.clientPorts" . | nindent 4 }}
    - { name: admin, port: 7301, appProtocol: https }
    {{- if .Values.dns.enabled }}
    {{- include "quorate.dnsPorts" . | nindent 4 }}
    {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}-observer
  annotations: { quorate/installation: {{ $installation | quote }} }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-observer }
  # Do not set maxSurge: two observers cannot share a data directory.
  template:
    metadata:
      {{- include "quorate.podMetadata" (list $pod (printf "%s-observer" $name)) | nindent 6 }}
    spec:
      {{- include "quorate.pod" $pod | nindent 6 }}
      {{- include "quorate.placement" .Values.observers }}
      # HTTP locks and registrations expire unless the next pod starts soon. Killing an observer is safe.
      {{- /* A drain that the user has configured needs the default grace period. */}}
      terminationGracePeriodSeconds: {{ $setsDrain | ternary 30 3 }}
      {{- if or $hostPath $pod.extraInitContainers }}
      initContainers:
        {{- if $hostPath }}
        {{- $owner := merge (dict) $pod.securityContext $pod.podSecurityContext }}
        # The kubelet creates the directory for root, and does not apply fsGroup to it.
        - name: own-data
          image: {{ .Values.observers.initImage }}
          command:
            - sh
            - -ec
            - chmod 700 .; chown -hR {{ dig "runAsUser" 65532 $owner | int }}:{{ dig "runAsGroup" 65532 $owner | int }} .{{ if $socketDirectory }} /run/quorate{{ end }}
          workingDir: /var/lib/quorate
          env:
            {{- include "quorate.observerNamespace" . | nindent 12 }}
          resources: {{- include "quorate.observerResources" . | nindent 12 }}
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL], add: [CHOWN, DAC_OVERRIDE, FOWNER] }
            seccompProfile: { type: RuntimeDefault }
          volumeMounts:
            - { name: quorate-data, mountPath: /var/lib/quorate, subPathExpr: {{ $directory | quote }} }
            {{- if $socketDirectory }}
            - { name: quorate-socket, mountPath: /run/quorate }
            {{- end }}
        {{- end }}
        {{- include "quorate.append" (list $pod.extraInitContainers 8) }}
      {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.observer" (list . $pod (printf "%s-members" $name) .Values.listenHost) | nindent 10 }}
            {{- include "quorate.observerNamespace" . | nindent 12 }}
            {{- if $socketDirectory }}
            - { name: QUORATE_CLIENT_SOCKET, value: /run/quorate/client.sock }
            {{- end }}
            {{- if not $setsDrain }}
            # Clients that have no other endpoint keep running, so waiting for them would only delay the next pod.
            - { name: QUORATE_LEAVE_WITHIN_MS, value: "1000" }
            {{- end }}
          ports:
            - { name: admin, containerPort: 7301 }
          {{- include "quorate.readiness" "/readyz" | nindent 10 }}
          volumeMounts:
            - { name: quorate-data, mountPath: /var/lib/quorate{{ if $hostPath }}, subPathExpr: {{ $directory | quote }}{{ end }} }
            {{- include "quorate.mounts" (list . $pod "quorate-certificate") | nindent 12 }}
            {{- with include "quorate.accountMounts" . }}{{ trim . | nindent 12 }}{{ end }}
            {{- if $socketDirectory }}
            - { name: quorate-socket, mountPath: /run/quorate }
            {{- end }}
        {{- include "quorate.append" (list $pod.extraContainers 8) }}
      volumes:
        - name: quorate-data
          {{- if $hostPath }}
          hostPath: { path: {{ $hostPath | quote }}, type: DirectoryOrCreate }
          {{- else }}
          emptyDir: {}
          {{- end }}
        {{- include "quorate.volumes" (list . $pod "quorate-certificate" (printf "%s-observer" $name)) | nindent 8 }}
        {{- with include "quorate.accountVolumes" . }}{{ trim . | nindent 8 }}{{ end }}
        {{- with $socketDirectory }}
        - name: quorate-socket
          hostPath: { path: {{ . }}, type: DirectoryOrCreate }
        {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-observer
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-observer }
  policyTypes: [Ingress]
  ingress:
    {{- include "quorate.ingress" . | nindent 4 }}
{{- end }}
{{- end }}
