{{- /*
Restores a backup or an archive into the volume of member 1, before the StatefulSet exists. That member then adds the others.
checks.yaml has made sure that the claim is new. `beachd restore` also refuses a directory with data.
*/ -}}
{{- if and .Release.IsInstall .Values.restore.file -}}
{{- $name := include "beachdb.name" . -}}

{{- /* During a trial, the archiver of the original release still runs. A ReadWriteOnce volume is then available only on its machine. */ -}}
{{- $machine := "" -}}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items -}}
  {{- $isArchiver := eq (dig "metadata" "labels" "app.kubernetes.io/component" "" $pod) "archiver" -}}
  {{- $hasEnded := or $pod.metadata.deletionTimestamp (has (dig "status" "phase" "" $pod) (list "Failed" "Succeeded")) -}}
  {{- range $pod.spec.volumes -}}
    {{- if and $isArchiver (not $hasEnded) (eq (dig "persistentVolumeClaim" "claimName" "" .) $.Values.restore.claim) -}}
      {{- if and ($.Values.archive).enabled (eq ($.Values.archive).claim $.Values.restore.claim) -}}
        {{- fail (printf "The pod %s still writes an archive to the claim %s. For a trial, set archive.enabled=false" $pod.metadata.name $.Values.restore.claim) -}}
      {{- end -}}
      {{- $machine = $pod.spec.nodeName -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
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
    metadata: {{- include "beachdb.podMetadata" (set (omit .) "component" "restore") | nindent 6 }}
    spec:
      {{- include "beachdb.pod" . | nindent 6 }}
      {{- with $machine }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchFields: [{key: metadata.name, operator: In, values: [{{ quote . }}]}]
      {{- end }}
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
