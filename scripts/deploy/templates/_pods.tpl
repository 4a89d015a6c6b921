{{/* The parts that the members' pods share with those of the Jobs and the archiver. */}}

{{/* The metadata of a pod of `.component`. The chart's labels win, so that no pod can enter or leave a selector. */}}
{{- define "beachdb.podMetadata" -}}
{{- $labels := set (include "beachdb.releaseLabels" . | fromYaml) "app.kubernetes.io/component" .component -}}
labels: {{- merge $labels (.Values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with .Values.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "beachdb.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "beachdb.restricted" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end -}}

{{- define "beachdb.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- include "beachdb.restricted" . | nindent 2 }}
resources: {{- toYaml .Values.resources | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{/* Prints a value. Helm would otherwise print a large number with an exponent. */}}
{{- define "beachdb.text" -}}
{{- if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end -}}

{{/* Prints the setting `.name`. YAML reads an unquoted `off` as false, which only the switches of beachd accept. */}}
{{- define "beachdb.setting" -}}
{{- $switches := list "audit-log-puts" "etcd-json" "expect-archive" "io-uring" "lease-reads" "move-leader" "peer-tls-auto" "peer-tls-check-callers" "standby" "tls-auto" "tls-client-logins" -}}
{{- if or (not (kindIs "bool" .value)) (has .name $switches) -}}
  {{- include "beachdb.text" .value -}}
{{- else if and (not .value) (has .name (list "log" "p99-bound" "slow-log" "snapshot-rate")) -}}
  off
{{- else -}}
  {{- fail (printf "settings.%s cannot be on, off, true, or false. beachd --help lists its values" .name) -}}
{{- end -}}
{{- end -}}

{{/* The variables for `settings`, and the two that a restored directory must share with its member. */}}
{{- define "beachdb.settings" -}}
- name: BEACHD_CLUSTER_ID
  value: {{ printf "%s_%s" (include "beachdb.name" .) .Release.Namespace | trunc 64 }}
- name: BEACHD_DATA_DIR
  value: /data/beachd
{{- range $name, $value := .Values.settings }}
- name: BEACHD_{{ $name | upper | replace "-" "_" }}
  value: {{ include "beachdb.setting" (dict "name" $name "value" $value) | quote }}
{{- end }}
{{- end -}}

{{/* Quotes a word of a command, or a variable's value. Kubernetes would expand $(NAME) in it, and turns each $$ into $. */}}
{{- define "beachdb.verbatim" -}}
{{ replace "$" "$$" . | toJson }}
{{- end -}}

{{/* The variables with which beachctl logs in. The pod mounts the Secret `.secret` at /login. */}}
{{- define "beachdb.login" -}}
- {name: BEACHCTL_ENDPOINTS, value: {{ include "beachdb.endpoints" . | quote }}}
- {name: BEACHCTL_TLS_CA, value: /login/ca.crt}
{{- if .Values.tls.requireClientCertificates }}
- {name: BEACHCTL_TLS_CERT, value: /login/tls.crt}
- {name: BEACHCTL_TLS_KEY, value: /login/tls.key}
{{- else }}
- {name: BEACHCTL_TOKEN_FILE, value: /login/token}
- name: BEACHCTL_USER
  valueFrom:
    secretKeyRef: {name: {{ quote .secret }}, key: user}
{{- end }}
{{- end -}}

{{- define "beachdb.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.storage.size }}
{{- end -}}

{{/*
A pod that runs `beachctl init`. The command forms a cluster only if all members are empty. Otherwise it changes nothing,
and succeeds only if exactly these members vote.
*/}}
{{- define "beachdb.initPod" -}}
metadata: {{- include "beachdb.podMetadata" (set (omit .) "component" "init") | nindent 2 }}
spec:
  {{- include "beachdb.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: init
      {{- include "beachdb.container" . | nindent 6 }}
      command:
        - beachctl
        - --tls-ca=/tls/node/ca.crt
        - --tls-cert=/tls/node/tls.crt
        - --tls-key=/tls/node/tls.key
        - init
        - {{ .flag }}
        {{- range include "beachdb.members" . | splitList "," }}
        - {{ . }}
        {{- end }}
      volumeMounts:
        - {name: node-tls, mountPath: /tls/node, readOnly: true}
  volumes:
    - name: node-tls
      secret: {secretName: {{ include "beachdb.nodeSecret" . | quote }}, defaultMode: 0440}
{{- end -}}
