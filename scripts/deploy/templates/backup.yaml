{{- /* Downloads a backup, verifies it, and then runs the user's container. Each step runs only if the previous one has succeeded. */ -}}

{{/* The file has the name of its pod, because the image has no program that prints the date. */}}
{{- define "beachdb.backupFile" -}}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
- {name: BACKUP_FILE, value: /backups/$(POD_NAME).backup}
{{- end -}}

{{- with .Values.backup -}}
{{- if .enabled -}}
{{- $hasCertificates := $.Values.tls.requireClientCertificates -}}
{{- if not (or $hasCertificates .secret) -}}
  {{- fail "Without client certificates, backups need backup.secret, with ca.crt, user, and token" -}}
{{- end -}}
{{- $secret := or .secret (include "beachdb.adminSecret" $) -}}
{{- $volumes := list "backups" "login" -}}
{{- range .volumes -}}
  {{- $volumes = append $volumes .name -}}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "beachdb.name" $ }}-backup
  {{- include "beachdb.metadata" $ | nindent 2 }}
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int .deadlineSeconds }}
      template:
        metadata: {{- include "beachdb.podMetadata" (set (omit $) "component" "backup") | nindent 10 }}
        spec:
          {{- include "beachdb.pod" $ | nindent 10 }}
          restartPolicy: Never
          initContainers:
            - name: download
              {{- include "beachdb.container" $ | nindent 14 }}
              command: [beachctl, --timeout=1m, backup, $(BACKUP_FILE)]
              env:
                {{- include "beachdb.backupFile" $ | nindent 16 }}
                {{- include "beachdb.login" (set (omit $) "secret" $secret) | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: login, mountPath: /login, readOnly: true}
          {{- if not .afterwards }}
          containers:
          {{- end }}
            - name: verify
              {{- include "beachdb.container" $ | nindent 14 }}
              command: [beachd, verify, $(BACKUP_FILE)]
              env: {{- include "beachdb.backupFile" $ | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups, readOnly: true}
          {{- with .afterwards }}
          {{- $defaults := dict "name" "afterwards" "securityContext" (include "beachdb.restricted" $ | fromYaml) }}
          {{- $container := mergeOverwrite $defaults (deepCopy .) }}
          {{- $_ := set $container "env" (concat (include "beachdb.backupFile" $ | fromYamlArray) (.env | default list)) }}
          {{- $mounts := dict "/backups" (dict "name" "backups" "mountPath" "/backups") }}
          {{- range .volumeMounts }}
            {{- if not (has .name $volumes) }}
              {{- fail (printf "backup.afterwards mounts the volume %s, so add it to backup.volumes" .name) }}
            {{- end }}
            {{- $_ := set $mounts .mountPath . }}
          {{- end }}
          {{- $_ := set $container "volumeMounts" list }}
          {{- range $mounts }}
            {{- $_ := set $container "volumeMounts" (append $container.volumeMounts .) }}
          {{- end }}
          containers: {{- list $container | toYaml | nindent 12 }}
          {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ required "backup.enabled needs backup.claim" .claim | quote }}}
            - name: login
              secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
            {{- range .volumes }}
            - {{ toJson . }}
            {{- end }}
{{- end }}
{{- end }}
