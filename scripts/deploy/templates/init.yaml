{{- /*
Forms the cluster. This Job is no hook, because `helm install --wait` runs hooks only after the members are ready.
The first upgrade after its success removes it. An earlier upgrade replaces it, so that an upgrade can repair a failed installation.
On volumes from an earlier installation, the Job may fail although a cluster exists. No upgrade repeats such a Job.

`helm rollback` creates the Jobs of an old revision again, and renders nothing. However, it runs that revision's hooks.
The Job therefore takes one flag from a ConfigMap, which a hook replaces. After a rollback, the Job only prints beachctl's help, and no upgrade repeats it.
*/ -}}
{{- $name := include "beachdb.name" . -}}
{{- $isDue := and .Release.IsInstall (not .Values.restore.file) -}}
{{- $hasOldVolumes := and .Release.IsInstall (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" $name)) -}}
{{- $isRolledBack := eq (dig "data" "flag" "" (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-init" $name))) "--help" -}}
{{- if and .Release.IsUpgrade (not $isRolledBack) -}}
  {{- range (lookup "batch/v1" "Job" .Release.Namespace "").items -}}
    {{- if and (regexMatch (printf "^%s-init-[0-9]+$" $name) .metadata.name) (not (dig "status" "succeeded" 0 .)) -}}
      {{- $isDue = or $isDue (not (dig "metadata" "annotations" "beachdb/old-volumes" "" .)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if and $isDue .Values.formCluster -}}
{{- $pod := include "beachdb.initPod" (set (omit .) "flag" "--wait=10m") | fromYaml -}}
{{- /* This lookup is empty only under `helm template`, which has no rollbacks, and whose users would apply both hooks. */ -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" -}}
{{- $source := dict "configMapKeyRef" (dict "name" (printf "%s-init" $name) "key" "flag") -}}
{{- $pod = include "beachdb.initPod" (set (omit .) "flag" "$(FLAG)") | fromYaml -}}
{{- $_ := set (first $pod.spec.containers) "env" (list (dict "name" "FLAG" "valueFrom" $source)) -}}
{{- range $hook, $flag := dict "pre-install,pre-upgrade" "--wait=10m" "pre-rollback" "--help" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-init
  {{- include "beachdb.metadata" $ | nindent 2 }}
  annotations: {helm.sh/hook: {{ quote $hook }}}
data:
  flag: {{ quote $flag }}
---
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so its replacement needs a new name.
  name: {{ $name }}-init-{{ .Release.Revision }}
  {{- include "beachdb.metadata" . | nindent 2 }}
  {{- if $hasOldVolumes }}
  annotations: {beachdb/old-volumes: "true"}
  {{- end }}
spec:
  backoffLimit: 6
  template: {{- toYaml $pod | nindent 4 }}
{{- end }}
