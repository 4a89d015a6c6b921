{{- /* The chart's own CA and certificates. It reuses those that exist, unless the members need one for another cluster domain. */ -}}
{{- if eq .Values.tls.source "chart" -}}
{{- $name := include "beachdb.name" . -}}
{{- $namespace := .Release.Namespace -}}

{{- $ca := dict -}}
{{- with lookup "v1" "Secret" $namespace (printf "%s-ca" $name) -}}
  {{- $ca = buildCustomCert (get .data "tls.crt") (get .data "tls.key") -}}
{{- else -}}
  {{- if or (lookup "apps/v1" "StatefulSet" $namespace $name) (lookup "v1" "Secret" $namespace (include "beachdb.nodeSecret" .)) -}}
    {{- fail (printf "The Secret %s-ca is missing, and a new CA would lock out all members and clients. Restore that Secret. If you have your own certificates, set tls.source again. To keep those of the chart without their CA, first copy their Secrets to new names, and then use tls.source=secret" $name) -}}
  {{- end -}}
  {{- $ca = genCAWithKey (printf "%s CA" $name) 7300 (genPrivateKey "ecdsa") -}}
{{- end -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  {{- include "beachdb.metadata" . | nindent 2 }}
  annotations:
    # The volumes outlast the release, so their clients' certificates must stay valid too.
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}

{{- $hostsOf := dict (include "beachdb.nodeSecret" .) (include "beachdb.nodeNames" . | splitList ",") }}
{{- range include "beachdb.clients" . | splitList "," }}
  {{- $_ := set $hostsOf (printf "%s-client-%s" $name .) (list .) }}
{{- end }}

{{- $coversDomain := has .Values.clusterDomain (include "beachdb.certifiedDomains" . | fromJsonArray) }}
{{- range $secret, $hosts := $hostsOf }}
{{- $data := (lookup "v1" "Secret" $namespace $secret).data }}
{{- if or (not $data) (and (eq $secret (include "beachdb.nodeSecret" $)) (not $coversDomain)) }}
  {{- $addresses := ternary (list "127.0.0.1") list (has "localhost" $hosts) }}
  {{- $new := genSignedCertWithKey (first $hosts) $addresses (concat list $hosts) (int $.Values.tls.days) $ca (genPrivateKey "ecdsa") }}
  {{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  {{- include "beachdb.metadata" $ | nindent 2 }}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
