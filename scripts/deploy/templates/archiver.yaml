{{- /*
Runs `beachctl backup --follow`. It learns the addresses of members 4 and 5 from the others, so a change of `replicas` does not restart it.
After `helm upgrade --reuse-values` from an older chart, any value in `archive` may be missing.
*/ -}}
{{- if (.Values.archive).enabled -}}
{{- $archive := .Values.archive -}}
{{- $after := $archive.after | default dict -}}
{{- $name := include "beachdb.name" . -}}

{{- if and (not $archive.secret) (or (eq .Values.tls.source "secret") (not .Values.tls.requireClientCertificates)) -}}
  {{- fail "With your own Secrets or without client certificates, the archiver needs archive.secret" -}}
{{- end -}}
{{- $secret := $archive.secret | default (printf "%s-client-archiver" $name) -}}
{{- if and $after.command (not $after.image) -}}
  {{- fail "archive.after.command needs archive.after.image, because BeachDB's image has no /bin/sh" -}}
{{- end -}}

{{- $container := include "beachdb.container" . | fromYaml -}}
{{- $_ := set $container "image" ($after.image | default $container.image) -}}
{{- $_ := set $container "resources" ($archive.resources | default $container.resources) -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archiver
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  replicas: 1
  # A new pod on another machine cannot mount the volume until the old pod has ended.
  strategy:
    type: Recreate
  selector:
    matchLabels: {{- include "beachdb.archiverLabels" . | nindent 6 }}
  template:
    metadata: {{- include "beachdb.podMetadata" (set (omit .) "component" "archiver") | nindent 6 }}
    spec:
      {{- include "beachdb.pod" . | nindent 6 }}
      containers:
        - name: archiver
          {{- toYaml $container | nindent 10 }}
          command:
            - beachctl
            - backup
            - --follow
            # The restore Job mounts the claim at the same path.
            - /backups/archive
            {{- with dig "keep" "7d" $archive }}
            - {{ printf "--keep=%s" . | quote }}
            {{- end }}
            {{- with $after.command }}
            - {{ include "beachdb.verbatim" (printf "--after=%s" .) }}
            {{- end }}
          env:
            {{- include "beachdb.login" (set (omit .) "secret" $secret) | nindent 12 }}
            {{- range $variable, $value := $after.env }}
            - name: {{ quote $variable }}
              value: {{ include "beachdb.verbatim" $value }}
            {{- end }}
          {{- with $after.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          volumeMounts:
            - {name: archive, mountPath: /backups}
            - {name: login, mountPath: /login, readOnly: true}
            {{- range $after.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: archive
          persistentVolumeClaim: {claimName: {{ required "archive.enabled needs archive.claim" $archive.claim | quote }}}
        - name: login
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- range $after.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
