{{- with .Values.recovery }}
{{- if .member }}
{{- $name := include "quorate.name" $ }}
{{- $pod := include "quorate.podValues" (list $ "recovery") | fromYaml }}
{{- $count := max (include "quorate.replicas" $) $.Values.members.initial }}
{{- if gt (int .member) $count }}
{{- fail "recovery.member is not in the new ensemble: set members.replicas to the number of its members" }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-recovery
spec:
  # Every successful run creates a different ensemble, so a person decides whether to retry.
  backoffLimit: 0
  template:
    metadata:
      {{- include "quorate.podMetadata" (list $pod (printf "%s-recovery" $name)) | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "quorate.pod" $pod | nindent 6 }}
      {{- include "quorate.placement" $.Values.members }}
      {{- with $pod.extraInitContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" $ }}
          env:
            {{- include "quorate.podNamespace" $ | nindent 12 }}
          args:
            {{- if .backupFile }}
            - snapshot
            - restore
            - {{ printf "/backups/%s" .backupFile | quote }}
            {{- if .separate }}
            - --separate
            {{- end }}
            {{- else }}
            - recover
            {{- if .acceptLoss }}
            - --accept-loss
            {{- end }}
            {{- end }}
            - --data-dir=/var/lib/quorate
            {{- if or .backupFile .acceptLoss }}
            - --id={{ .member }}
            - --ensemble={{ include "quorate.ensemble" (list $name $count) }}
            {{- if .trustClock }}
            - --trust-clock
            {{- end }}
            {{- end }}
          {{- include "quorate.restricted" $pod | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            {{- if .backupFile }}
            - { name: backups, mountPath: /backups, readOnly: true }
            {{- end }}
            {{- include "quorate.append" (list $pod.extraVolumeMounts 12) }}
        {{- include "quorate.append" (list $pod.extraContainers 8) }}
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-{{ $name }}-{{ .member }} }
        {{- if .backupFile }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ required "backup.claimName is empty: name the claim that stores backups" $.Values.backup.claimName }}
        {{- end }}
        {{- include "quorate.append" (list $pod.extraVolumes 8) }}
{{- end }}
{{- end }}
