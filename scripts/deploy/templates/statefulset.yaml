{{- /*
The members. Each one always starts with --join, so an empty volume never begins a cluster; only init.yaml and restore.yaml do.
The pod's template does not depend on `replicas` or `restore`, so a change of these values restarts no member.
*/ -}}
{{- $name := include "beachdb.name" . -}}
{{- $hasCertificates := .Values.tls.requireClientCertificates -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-members
  # A pod's ordinal is its node number.
  ordinals:
    start: 1
  # No member is ready without a majority, so they must start together.
  podManagementPolicy: Parallel
  # A restarted pod has a new address. The next restart waits until the caches of DNS have dropped the old one.
  minReadySeconds: 30
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {{- include "beachdb.memberLabels" . | nindent 6 }}
  template:
    metadata: {{- include "beachdb.podMetadata" (set (omit .) "component" "member") | nindent 6 }}
    spec:
      {{- include "beachdb.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- $selector := dict "matchLabels" (include "beachdb.memberLabels" . | fromYaml) }}
          {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" $selector }}
          {{- if eq .Values.antiAffinity.mode "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
          {{- end }}
      containers:
        - name: beachd
          {{- include "beachdb.container" . | nindent 10 }}
          # A member derives its sizes from the memory limit only when it starts.
          resizePolicy:
            - {resourceName: memory, restartPolicy: RestartContainer}
          command:
            - beachd
            - --join
            - --node-id=$(NODE_NUMBER)
            - --node-name=$(POD_NAME)
            - --listen={{ .Values.listenAddress }}:7400
            - --peer-listen={{ .Values.listenAddress }}:7401
            - --http={{ .Values.listenAddress }}:7402
            - --advertise=$(POD_NAME).{{ include "beachdb.domain" . }}:7400
            - --advertise-peer=$(POD_NAME).{{ include "beachdb.domain" . }}:7401
            - --peer-tls-ca=/tls/node/ca.crt
            - --peer-tls-cert=/tls/node/tls.crt
            - --peer-tls-key=/tls/node/tls.key
            - --tls-cert=/tls/node/tls.crt
            - --tls-key=/tls/node/tls.key
            {{- if $hasCertificates }}
            - --tls-client-ca=/tls/node/ca.crt
            {{- else }}
            - --auth=on
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NODE_NUMBER
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            {{- include "beachdb.settings" . | nindent 12 }}
            {{- if and (.Values.archive).enabled (not (hasKey .Values.settings "expect-archive")) }}
            - {name: BEACHD_EXPECT_ARCHIVE, value: "true"}
            {{- end }}
            # With these variables, `kubectl exec … -- beachctl` needs no flags.
            - {name: BEACHCTL_ENDPOINTS, value: {{ include "beachdb.endpoints" . | quote }}}
            - {name: BEACHCTL_TLS_CA, value: /tls/node/ca.crt}
            {{- if $hasCertificates }}
            - {name: BEACHCTL_TLS_CERT, value: /tls/admin/tls.crt}
            - {name: BEACHCTL_TLS_KEY, value: /tls/admin/tls.key}
            {{- else }}
            - {name: BEACHCTL_USER, value: admin}
            - {name: BEACHCTL_TOKEN_FILE, value: /tls/admin/token}
            {{- end }}
          ports:
            - {name: client, containerPort: 7400}
            - {name: peer, containerPort: 7401}
            - {name: http, containerPort: 7402}
          # The member serves until kube-proxy has stopped sending new connections to it.
          lifecycle:
            preStop:
              sleep: {seconds: 3}
          # /healthz needs no majority, because a restart would not bring one back.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: node-tls, mountPath: /tls/node, readOnly: true}
            - {name: admin, mountPath: /tls/admin, readOnly: true}
      volumes:
        - name: node-tls
          secret: {secretName: {{ include "beachdb.nodeSecret" . | quote }}, defaultMode: 0440}
        - name: admin
          {{- if $hasCertificates }}
          secret: {secretName: {{ include "beachdb.adminSecret" . | quote }}, defaultMode: 0440}
          {{- else }}
          # The user creates this Secret after `init` has printed the token.
          secret: {secretName: {{ $name }}-admin-token, defaultMode: 0440, optional: true}
          {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "beachdb.claim" . | nindent 8 }}
