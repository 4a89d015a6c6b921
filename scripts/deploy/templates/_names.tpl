{{/* The names, labels, and addresses that several templates share. */}}

{{/* Selectors cannot change, so this label does not follow the alias that a parent chart gives to this one. */}}
{{- define "beachdb.application" -}}
{{ .Values.nameOverride | default "beachdb" }}
{{- end -}}

{{/* It has at most 40 characters, so that the names of the Jobs fit. name-checks.yaml refuses a result that is invalid or ambiguous. */}}
{{- define "beachdb.name" -}}
{{- $application := include "beachdb.application" . -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $application) (contains $application .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "beachdb.releaseLabels" -}}
app.kubernetes.io/name: {{ include "beachdb.application" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* These labels select the members' pods and volumes, but not the pods of Jobs. */}}
{{- define "beachdb.memberLabels" -}}
{{ include "beachdb.releaseLabels" . }}
app.kubernetes.io/component: member
{{- end -}}

{{- define "beachdb.archiverLabels" -}}
{{ include "beachdb.releaseLabels" . }}
app.kubernetes.io/component: archiver
{{- end -}}

{{/* The namespace and the labels of an object. The labels come last, so that a template can add more. */}}
{{- define "beachdb.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "beachdb.releaseLabels" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Member N has the host name NAME-N in this domain. */}}
{{- define "beachdb.domain" -}}
{{ include "beachdb.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The client addresses of the three members that always exist. */}}
{{- define "beachdb.endpoints" -}}
{{- $all := list -}}
{{- range list 1 2 3 -}}
{{- $all = append $all (printf "%s-%d.%s:7400" (include "beachdb.name" $) . (include "beachdb.domain" $)) -}}
{{- end -}}
{{- join "," $all -}}
{{- end -}}

{{/* All members, as N=HOST:PEERPORT, separated by commas. */}}
{{- define "beachdb.members" -}}
{{- $all := list -}}
{{- range untilStep 1 (add1 .Values.replicas | int) 1 -}}
{{- $all = append $all (printf "%d=%s-%d.%s:7401" . (include "beachdb.name" $) . (include "beachdb.domain" $)) -}}
{{- end -}}
{{- join "," $all -}}
{{- end -}}

{{- define "beachdb.nodeSecret" -}}
{{- if eq .Values.tls.source "secret" -}}
{{- required "tls.source=secret needs tls.nodeSecret" .Values.tls.nodeSecret -}}
{{- else -}}
{{- include "beachdb.name" . }}-node
{{- end -}}
{{- end -}}

{{- define "beachdb.adminSecret" -}}
{{- if eq .Values.tls.source "secret" -}}
{{- required "tls.source=secret needs tls.adminSecret" .Values.tls.adminSecret -}}
{{- else -}}
{{- include "beachdb.name" . }}-client-admin
{{- end -}}
{{- end -}}

{{/*
The cluster domains that the members' current certificate covers, as a JSON list.
Helm cannot parse a certificate, but the names are plain text in its binary form.
*/}}
{{- define "beachdb.certifiedDomains" -}}
{{- $domains := list -}}
{{- if ne .Values.tls.source "secret" -}}
  {{- $pem := lookup "v1" "Secret" .Release.Namespace (include "beachdb.nodeSecret" .) | dig "data" "tls.crt" "" | b64dec -}}
  {{- $binary := regexReplaceAll `-----BEGIN CERTIFICATE-----|\s` (splitList "-----END" $pem | first) "" | b64dec -}}
  {{- $prefix := printf "*.%s-members.%s.svc." (include "beachdb.name" .) .Release.Namespace -}}
  {{- range regexFindAll (printf `%s[\w.-]+` (regexQuoteMeta $prefix)) $binary -1 -}}
    {{- $domains = append $domains (trimPrefix $prefix .) -}}
  {{- end -}}
{{- end -}}
{{- toJson $domains -}}
{{- end -}}

{{/*
The DNS names in the members' certificate, separated by commas. The peer port accepts only certificates with the first name.
The wildcard lets the cluster grow without a new certificate.
Earlier domains stay, because running members load a new certificate at once, but advertise their old names until they restart.
*/}}
{{- define "beachdb.nodeNames" -}}
{{- $name := include "beachdb.name" . -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $domains := append (include "beachdb.certifiedDomains" . | fromJsonArray) .Values.clusterDomain | uniq | sortAlpha -}}
beachdb-node,
{{- range $domains }}*.{{ $name }}-members.{{ $.Release.Namespace }}.svc.{{ . }},{{ end -}}
{{ $name }},{{ $service }},{{ $service }}.svc,
{{- range $domains }}{{ $service }}.svc.{{ . }},{{ end -}}
localhost
{{- end -}}

{{/* The clients that get a certificate, separated by commas. */}}
{{- define "beachdb.clients" -}}
{{- $clients := prepend .Values.tls.clients "admin" -}}
{{- if and (.Values.archive).enabled (not (.Values.archive).secret) -}}
{{- $clients = append $clients "archiver" -}}
{{- end -}}
{{- $clients | uniq | join "," -}}
{{- end -}}
