# Number of nodes. Decommission the last ones before you lower it.
replicas: 3

image:
  # An image that was built from deploy/Dockerfile.
  repository: cribwork
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # As imagePullSecrets: [{name: NAME}].
  pullSecrets: []

# Each node's volume. Kubernetes refuses to change these after the first install.
storage:
  size: 20Gi
  # Empty: the default class.
  className: ""

# A node sizes its caches for the memory limit.
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {memory: 4Gi}

# The Job that creates the cluster. It changes nothing in a cluster that exists.
init:
  enabled: true
  ranges: 1

# Set secretName or certManager.issuerRef to turn TLS on.
tls:
  # A Secret with ca.crt, users-ca.crt, node.crt and node.key.
  secretName: ""
  certManager:
    # The issuer of the nodes' certificate, such as {name: cribwork-nodes}. It must issue nothing else.
    issuerRef: {}
    # A Secret with that issuer's own certificate, which the nodes then trust alone. Set it if the issuer is an
    # intermediate. If it is empty they trust the issuer's root, and so every issuer below that root can create a node.
    nodesCaSecretName: ""
    nodesCaKey: tls.crt
    # A Secret with the authority of users. For an intermediate, set the key to tls.crt: its ca.crt is the root.
    usersCaSecretName: ""
    usersCaKey: ca.crt
  # accept, peers or required. To turn TLS on in a running cluster, begin with accept.
  mode: required

# Set secretName to encrypt the stores.
encryption:
  # A Secret with the master key: 64 hexadecimal digits.
  secretName: ""
  # The key's name in that Secret.
  key: master.key
  # To change the master key, add the new one to the Secret, and name the one that the stores have here.
  oldKey: ""
  # To turn encryption off, set this. Remove secretName once `cribwork nodes` shows no key.
  decryptStore: false

console:
  # auto, open or "off". While auth is off, auto answers only through `kubectl port-forward`.
  mode: auto
  # More host names at which browsers reach the console.
  hosts: []

# Serves the etcd v3 API on port 2379.
etcd:
  enabled: false

# A PodMonitor for the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  # More fields of its endpoint. With TLS required, set scheme and tlsConfig.
  endpoint: {}

# The nodes' configuration file, in TOML. A change restarts them one at a time.
config: ""
# More arguments and environment variables of `cribwork start`.
extraArgs: []
extraEnv: []

clusterDomain: cluster.local
# "[::]" for IPv6.
listenHost: 0.0.0.0

# How long a rollout waits at least after a node has started. Keep it above the time for which DNS answers are cached, so
# that clients have found that node's new address before the next one stops.
minReadySeconds: 35
# How long a deleted pod keeps serving while a quorum needs it. After that it stops anyway. 0 turns the check off.
stopWaitSeconds: 3600

# Whether two nodes may share a machine if there is no other: preferred allows it, and required does not.
antiAffinity: preferred
# What to do if a node cannot be placed evenly over zones: ScheduleAnyway or DoNotSchedule.
zoneSpread: ScheduleAnyway
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
