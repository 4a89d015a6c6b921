{{- /*
Forms the cluster. This Job is no hook, because `helm install --wait` runs hooks only after the members are ready.
The first upgrade after its success removes it. An earlier upgrade replaces it, so that an upgrade can repair a failed installation.
On volumes from an earlier installation, the Job may fail although a cluster exists. No upgrade repeats such a Job.

`helm rollback` creates the Jobs of an old revision again, and renders nothing. However, it runs that revision's hooks.
The Job therefore takes one flag from a ConfigMap, which a hook replaces. After a rollback, the Job only prints beachctl's help, and no upgrade repeats it.
*/ -}}
{{- $name := include "beachdb.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $hasCluster := lookup "apps/v1" "StatefulSet" $namespace "" -}}
{{- $members := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- $firstClaim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-1" $name) -}}
{{- $hasOldVolumes := and .Release.IsInstall $firstClaim -}}

{{- $jobs := list -}}
{{- $hasFormed := false -}}
{{- range (lookup "batch/v1" "Job" $namespace "").items -}}
  {{- if regexMatch (printf "^%s-init-[0-9]+$" $name) .metadata.name -}}
    {{- $jobs = append $jobs . -}}
    {{- $hasFormed = or $hasFormed (dig "status" "succeeded" 0 .) -}}
  {{- end -}}
{{- end -}}

{{- /* A sidecar keeps a Job unfinished after `init` has succeeded. */ -}}
{{- range (lookup "v1" "Pod" $namespace "").items -}}
  {{- if regexMatch (printf "^%s-init-[0-9]+$" $name) (dig "metadata" "labels" "job-name" "" .) -}}
    {{- range dig "status" "containerStatuses" list . -}}
      {{- $hasFormed = or $hasFormed (and (eq .name "init") (eq (dig "state" "terminated" "exitCode" 1 . | int) 0)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $isDue := false -}}
{{- if not $hasCluster -}}
  {{- /* The output of `helm template` is applied again and again, so the user must ask for the Job. */ -}}
  {{- $isDue = and .Release.IsInstall (not .Values.restore.file) (eq (toString .Values.formCluster) "true") -}}
{{- else if and .Release.IsInstall (or (not $members) (dig "metadata" "deletionTimestamp" "" $members)) -}}
  {{- $isDue = not .Values.restore.file -}}
{{- else if $jobs -}}
  {{- /* Only an unfinished Job shows that the release has never served, and only if nothing contradicts it. */ -}}
  {{- $isRolledBack := eq (dig "data" "flag" "" (lookup "v1" "ConfigMap" $namespace (printf "%s-init" $name))) "--help" -}}
  {{- $isDue = not (or $hasFormed $isRolledBack (dig "status" "readyReplicas" 0 $members)) -}}
  {{- range $jobs -}}
    {{- if dig "metadata" "annotations" "beachdb/old-volumes" "" . -}}
      {{- $isDue = false -}}
    {{- end -}}
    {{- /* A failed Job shows nothing about a volume that has been replaced or removed since. */ -}}
    {{- range dig "status" "conditions" list . -}}
      {{- if and (eq .type "Failed") (gt (dig "metadata" "creationTimestamp" "9999" $firstClaim) .lastTransitionTime) -}}
        {{- $isDue = false -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Without a pod, a refusal interrupts nothing. A release that has lost everything looks like a new one, so only the user can decide to form it. */ -}}
{{- if and $hasCluster .Release.IsUpgrade .Values.formCluster (not (or $isDue $hasFormed (dig "status" "replicas" 0 $members))) -}}
  {{- $hasClaims := false -}}
  {{- range list 1 2 3 4 5 -}}
    {{- $hasClaims = or $hasClaims (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .)) -}}
  {{- end -}}
  {{- $init := printf "kubectl -n %s exec %s-1 -- beachctl --tls-cert=/tls/node/tls.crt --tls-key=/tls/node/tls.key init %s" $namespace $name (include "beachdb.members" . | replace "," " ") -}}
  {{- $byHand := printf "upgrade with formCluster=false. If the cluster is new, wait until its pods run, and form it with: %s" $init -}}
  {{- if and (eq .Release.Revision 2) (eq (lookup "v1" "Secret" $namespace (printf "sh.helm.release.v1.%s.v1" .Release.Name) | dig "metadata" "labels" "status" "") "failed") -}}
    {{- fail (printf "The installation has failed, and an upgrade would neither form nor restore the cluster. Run `helm uninstall %s`, which keeps the members' volumes, and install again. Or %s" .Release.Name $byHand) -}}
  {{- else if not (or $members $hasClaims) -}}
    {{- fail (printf "%s has neither members nor volumes, and an upgrade cannot know whether it is new or has lost its data. To restore a backup, use `helm install`. Otherwise, %s" $name $byHand) -}}
  {{- end -}}
{{- end -}}

{{- if and $isDue .Values.formCluster -}}
{{- $pod := include "beachdb.initPod" (set (omit .) "flag" "--wait=10m") | fromYaml -}}
{{- /* `helm template` has no rollbacks, and its users would apply both hooks. */ -}}
{{- if $hasCluster -}}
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
