{{- /* Stops an upgrade that would delete the pods of voters. Helm prints the Job's name if it fails. */ -}}
{{- $name := include "beachdb.name" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $replicas := int .Values.replicas -}}

{{- if gt (dig "spec" "replicas" 0 $running | int) $replicas -}}
{{- /* Ready members have data, so `init` only compares the voters. */ -}}
{{- if lt (dig "status" "readyReplicas" 0 $running | int) $replicas -}}
  {{- fail (printf "The cluster can shrink only while %d members are ready. To keep its size, set replicas=%v" $replicas $running.spec.replicas) -}}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-remove-members-first
  {{- include "beachdb.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template: {{- include "beachdb.initPod" (set (omit .) "flag" "--wait=20s") | nindent 4 }}
{{- end }}
