apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "beachdb.name" . | quote }}
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "beachdb.memberLabels" . | nindent 6 }}
