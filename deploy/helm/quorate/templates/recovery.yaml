{{- with .Values.recovery }}
{{- if .member }}
{{- $name := include "quorate.name" $ }}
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
      labels: { app.kubernetes.io/name: {{ $name }}-recovery }
    spec:
      restartPolicy: Never
      {{- include "quorate.pod" $ | nindent 6 }}
      {{- include "quorate.placement" $.Values.members }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" $ }}
          args:
            {{- if .backupFile }}
            - snapshot
            - restore
            - {{ printf "/backups/%s" .backupFile | quote }}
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
            {{- end }}
          {{- include "quorate.restricted" $ | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            {{- if .backupFile }}
            - { name: backups, mountPath: /backups, readOnly: true }
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-{{ $name }}-{{ .member }} }
        {{- if .backupFile }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ required "backup.claimName is empty: name the claim that stores backups" $.Values.backup.claimName }}
        {{- end }}
{{- end }}
{{- end }}
