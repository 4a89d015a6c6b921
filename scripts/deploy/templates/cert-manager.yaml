{{- /* The requests to cert-manager. It renews the certificates, and leaves their Secrets in place when the release is uninstalled. */ -}}
{{- if eq .Values.tls.source "cert-manager" -}}
{{- $name := include "beachdb.name" . -}}
{{- $issuer := .Values.tls.issuerRef | default (dict "kind" "Issuer" "name" $name) -}}
{{- $duration := printf "%dh" (mul .Values.tls.days 24) -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-node
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  secretName: {{ include "beachdb.nodeSecret" . }}
  issuerRef: {{ toJson $issuer }}
  commonName: beachdb-node
  dnsNames: {{- include "beachdb.nodeNames" . | splitList "," | toYaml | nindent 4 }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  duration: {{ $duration }}
  privateKey: {algorithm: ECDSA}

{{- range include "beachdb.clients" . | splitList "," }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client-{{ . }}
  {{- include "beachdb.metadata" $ | nindent 2 }}
spec:
  secretName: {{ $name }}-client-{{ . }}
  issuerRef: {{ toJson $issuer }}
  commonName: {{ quote . }}
  dnsNames: [{{ quote . }}]
  usages: [digital signature, client auth]
  duration: {{ $duration }}
  privateKey: {algorithm: ECDSA}
{{- end }}

{{- if not .Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-issuer
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  secretName: {{ $name }}-issuer
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
  isCA: true
  commonName: {{ $name }} CA
  duration: 175200h
  # A new key would invalidate all certificates at once.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ quote $name }}
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}-issuer
{{- end }}
{{- end }}
