{{- /* Refuses the values and the situations that the schema cannot see. This file renders nothing. */ -}}
{{- $name := include "beachdb.name" . -}}
{{- $namespace := .Release.Namespace -}}

{{- /* With a cluster, even an empty list has fields. Without one, `lookup` returns an empty map. */ -}}
{{- if not (lookup "apps/v1" "StatefulSet" $namespace "") -}}
  {{- if eq .Values.tls.source "chart" -}}
    {{- fail "Helm cannot read the cluster, as under `helm template`, so each run would replace the CA. Supply a Secret (tls.source=secret), or use tls.source=cert-manager. For a preview, run helm install or helm upgrade with --dry-run=server --hide-secret" -}}
  {{- end -}}
  {{- if .Values.restore.file -}}
    {{- fail "A restore needs `helm install`, because it must check that no volume exists" -}}
  {{- end -}}
{{- end -}}

{{- range .Values.tls.clients -}}
  {{- if has . (include "beachdb.nodeNames" $ | splitList ",") -}}
    {{- fail (printf "tls.clients: a certificate for %s would let a client act as a member. Choose another name" .) -}}
  {{- end -}}
{{- end -}}

{{- if ne (empty .Values.restore.claim) (empty .Values.restore.file) -}}
  {{- fail "A restore needs both restore.claim and restore.file" -}}
{{- end -}}

{{- if .Release.IsInstall -}}
  {{- range $number := list 1 2 3 4 5 -}}
    {{- $claim := printf "data-%s-%d" $name $number -}}
    {{- if lookup "v1" "PersistentVolumeClaim" $namespace $claim -}}
      {{- if $.Values.restore.file -}}
        {{- fail (printf "The volume claim %s exists, and a restore never overwrites data. To use the old volumes, unset restore.claim and restore.file. To restore, delete the old claims, or choose another name for the release" $claim) -}}
      {{- end -}}
      {{- if gt $number (int $.Values.replicas) -}}
        {{- fail (printf "The volume claim %s exists, so the cluster may have five members. Set replicas=5, or delete the claims of removed members" $claim) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
