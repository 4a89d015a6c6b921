{{- /* Refuses names and selectors that are invalid, shared, or changed. Those of an existing release stay. This file renders nothing. */ -}}
{{- $name := include "beachdb.name" . -}}
{{- $application := include "beachdb.application" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $members := lookup "apps/v1" "StatefulSet" $namespace $name -}}

{{- $isInvalid := not (regexMatch "^[a-z][a-z0-9-]*$" $name) -}}
{{- $isTruncated := and (not .Values.fullnameOverride) (gt (len .Release.Name) 40) -}}
{{- if or $isInvalid $isTruncated -}}
  {{- $service := lookup "v1" "Service" $namespace $name -}}
  {{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-1" $name) -}}
  {{- $hasService := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $service) .Release.Name -}}
  {{- $hasClaim := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $claim) .Release.Name -}}
  {{- $isBlindUpgrade := and .Release.IsUpgrade (not (lookup "apps/v1" "StatefulSet" $namespace "")) -}}
  {{- if and $isInvalid (not $hasService) -}}
    {{- fail (printf "%s cannot be the name of a Service, which begins with a letter and has no dot. Choose another name for the release, or set fullnameOverride" $name) -}}
  {{- else if not (or $hasService $hasClaim $isBlindUpgrade) -}}
    {{- fail (printf "The release's name has over 40 characters, so another release could get the same objects. Set fullnameOverride. If this release already runs, keep its names with fullnameOverride=%s" $name) -}}
  {{- end -}}
{{- end -}}

{{- /* Helm would delete the members, and create empty ones under the new name. */ -}}
{{- if and .Chart.IsRoot (not $members) -}}
  {{- range (lookup "apps/v1" "StatefulSet" $namespace "").items -}}
    {{- $isOwn := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name -}}
    {{- if and $isOwn $.Release.IsUpgrade -}}
      {{- fail (printf "The members %s cannot be renamed to %s. Change nameOverride and fullnameOverride back" .metadata.name $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Kubernetes would refuse the StatefulSet's new selector, but only after the Services have lost their pods. */ -}}
{{- $selected := dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" $application $members -}}
{{- if ne $selected $application -}}
  {{- fail (printf "The selectors of %s cannot change. Set nameOverride=%s" $name $selected) -}}
{{- end -}}

{{- /*
A parent chart may include this chart under several aliases. They share no values, but Helm gives them the same map `.Release`, so each one registers there.
Aliases that already run with the same selectors keep them. Under `helm template`, the user confirms that with nameOverride=beachdb.
*/ -}}
{{- $own := dict "alias" .Chart.Name "name" $name "application" $application "exists" (or (not (empty $members)) (eq (toString .Values.nameOverride) "beachdb")) -}}
{{- $others := .Release.beachdbAliases | default list -}}
{{- range $others -}}
  {{- if and (eq .application $application) (not (and .exists $own.exists)) -}}
    {{- fail (printf "The aliases %s and %s would select each other's pods. Give each new alias its own nameOverride. If both already run, keep their selectors with nameOverride=beachdb" .alias $own.alias) -}}
  {{- else if eq .name $name -}}
    {{- fail (printf "The aliases %s and %s would share the name %s. Give the new one its own fullnameOverride" .alias $own.alias $name) -}}
  {{- end -}}
{{- end -}}
{{- $_ := set .Release "beachdbAliases" (append $others $own) -}}
