# The values of the chart. docs/kubernetes.md has the procedures, and values.schema.json checks the values.

# 3 or 5. Three pods are a majority of both, so no change of this number costs the majority.
replicas: 3

image:
  repository: beachdb
  # The default is the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A member derives its sizes from its memory limit, which must be at least 128Mi. A CPU limit would pause it.
resources:
  requests:
    cpu: 100m
    memory: 512Mi
  limits:
    memory: 512Mi

# Each member's volume. Kubernetes refuses to change these values after the installation.
storage:
  size: 10Gi
  # The default is the cluster's default class.
  className: ""

# Further settings of beachd (beachd --help), such as `history: 1h`.
settings: {}

# Whether a Job may form a cluster on empty volumes. With `auto`, `helm install` creates the Job, and `helm upgrade` replaces an unfinished one.
# With true, `helm template` also renders it. Pass true only once, or the Job could form an empty cluster after a loss of all volumes.
formCluster: auto

tls:
  # Who issues the certificates: chart, secret, or cert-manager.
  source: chart
  # With false, clients log in with tokens instead.
  requireClientCertificates: true
  # Each name gets the Secret NAME-client-CLIENT, as `admin` always does. The source `secret` ignores this list.
  clients: []
  # The lifetime of new certificates. A new CA lasts for twenty years.
  days: 730
  # For the source `secret`: your Secrets, each with ca.crt, tls.crt, and tls.key.
  nodeSecret: ""
  adminSecret: ""
  # For the source `cert-manager`: your issuer, such as {kind: Issuer, name: ours}. By default, the chart creates a CA and an issuer.
  issuerRef: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  # Your PersistentVolumeClaim for the files.
  claim: ""
  # The login: a Secret with ca.crt, tls.crt, and tls.key. The default is the admin's.
  # Without client certificates, it needs ca.crt, user, and token.
  secret: ""
  # A backup that takes longer fails, so that it cannot block the later ones.
  deadlineSeconds: 7200
  # Your container, which runs after the verification, to upload the file $(BACKUP_FILE) or to remove old files from /backups.
  # Without it, old backups stay.
  afterwards: {}
  # Further volumes for the volumeMounts of that container. The names `backups` and `login` are taken.
  volumes: []

# One pod keeps an archive of the log (docs/archives.md), and the members get the setting expect-archive.
archive:
  enabled: false
  # Your PersistentVolumeClaim. The archive is its directory `archive`. The pod holds the volume, so do not use backup.claim.
  claim: ""
  # The login, with the keys of backup.secret. By default, the chart issues a certificate for the name `archiver`.
  secret: ""
  # How far back a restore can reach. With "", nothing is removed.
  keep: 7d
  # The default is the members' resources.
  resources: {}
  after:
    # /bin/sh runs this text for each new file, with $BEACH_PATH and $BEACH_NAME. Kubernetes expands nothing in it, or in `env`.
    command: ""
    # The archiver then runs in this image, which needs beachctl, /bin/sh, and your programs. Its root is read-only.
    image: ""
    # Variables, as NAME: VALUE.
    env: {}
    # These three have the form of Kubernetes. The volume names `archive` and `login` are taken.
    envFrom: []
    volumes: []
    volumeMounts: []

# Begin with the data of a backup or an archive. Only `helm install` reads these values.
restore:
  claim: ""
  # The path within the claim: a backup, `archive`, or `archive/UID`.
  file: ""
  # Rewind the keys to this revision or time (docs/backup-and-recovery.md#undo-a-mistake).
  at: ""

monitoring:
  # These two need the Prometheus operator. The alerts cover all releases, so turn them on in only one.
  podMonitor: false
  alerts: false
  # A ConfigMap with the label grafana_dashboard, for Grafana's sidecar.
  dashboard: false
  # The labels by which your Prometheus selects the PodMonitor and the alerts.
  labels: {}

# With `required`, a member stays pending unless it gets a zone or machine of its own. A drain evicts only one member at a time.
antiAffinity:
  mode: preferred
  topologyKey: kubernetes.io/hostname

# These values apply to all pods: the members, the Jobs, and the archiver.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Your ServiceAccount, such as one with a cloud identity for uploads. The pods mount no token for the API of Kubernetes.
serviceAccountName: ""

# Set the three ids to null on a platform that assigns them.
podSecurityContext:
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile:
    type: RuntimeDefault

clusterDomain: cluster.local
# Use "[::]" if the pods have IPv6 addresses.
listenAddress: 0.0.0.0
# The name of the Service, and the prefix of all other names. The default is the release's name, with `-beachdb` unless it contains that.
fullnameOverride: ""
# Replaces `beachdb` in that default and in the selectors. Each alias in a parent chart needs its own. It cannot change later.
nameOverride: ""
