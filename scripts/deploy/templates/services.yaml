# Clients connect here, and reach only ready members.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "beachdb.name" . | quote }}
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  selector: {{- include "beachdb.memberLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 7400, targetPort: client}
---
# This Service gives each member its name. The members need these names before they can be ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "beachdb.name" . }}-members
  {{- include "beachdb.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "beachdb.memberLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 7400, targetPort: client}
    - {name: peer, port: 7401, targetPort: peer}
