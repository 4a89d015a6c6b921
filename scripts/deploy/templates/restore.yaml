{{- /*
Restores a backup into the volume of member 1, before the StatefulSet exists. That member then adds the others.
checks.yaml has made sure that the claim is new. `beachd restore` also refuses a directory with data.
*/ -}}
{{- if and .Release.IsInstall .Values.restore.file -}}
{{- $name := include "beachdb.name" . -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-1
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "beachdb.memberLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "-1"
    # The default policy would delete an existing claim.
    helm.sh/hook-delete-policy: hook-failed
spec: {{- include "beachdb.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  {{- include "beachdb.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "beachdb.releaseLabels" . | nindent 8 }}
    spec:
      {{- include "beachdb.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "beachdb.container" . | nindent 10 }}
          command:
            - beachd
            - restore
            - --no-start
            - {{ printf "--from=/backups/%s" .Values.restore.file | quote }}
            {{- with .Values.restore.at }}
            - {{ printf "--at=%s" (include "beachdb.text" .) | quote }}
            {{- end }}
            - --node-id=1
            - --initial-cluster={{ include "beachdb.members" . }}
            - --advertise={{ $name }}-1.{{ include "beachdb.domain" . }}:7400
            # The certificates do not exist yet, and this command opens no port. The member does not inherit these flags.
            - --insecure
            - --auth=off
          env: {{- include "beachdb.settings" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-1}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote .Values.restore.claim }}, readOnly: true}
{{- end }}
