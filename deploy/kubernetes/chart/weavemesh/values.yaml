# With these values, the chart is equal to deploy/kubernetes/weavemesh.yaml. The cluster secret is not a value, because
# Helm would store it with the release. Add it separately (docs/guides/kubernetes.md).

# The namespace of all objects. The release itself can be in another one.
namespace: weavemesh
# Whether to create the namespace if it is missing. Under pod security admission, an existing one needs the labels in
# templates/namespace.yaml. `helm uninstall` keeps the namespace, because it holds the cluster secret.
createNamespace: true

image: ghcr.io/weavemesh/weavemesh:0.8.0
# Secrets in the namespace above with the credentials for the image's registry, such as [{name: registry}].
imagePullSecrets: []

# Options of `weavemesh up` without the dashes, such as ipalloc-range: 10.64.0.0/12. A switch is true or false, and an
# option that can be repeated takes a list. Those that a node cannot take, such as ephemeral, are refused.
options: {}

# Where all nodes reach the API server without the mesh: HOST or HOST:PORT (default port: 6443), or the https:// URL from
# a kubeconfig. If it is empty, the agents use the Service kubernetes, which may lead to one cloud's private address.
apiServer: ""

# The name of this cluster, if the mesh has several (docs/guides/clusters.md).
clusterName: ""
# Hosts of an existing mesh, each as HOST or HOST:PORT. The cluster then joins that mesh instead of creating one, and
# needs the same cluster secret and address ranges.
join: []

# Where the container runtime of each node looks for CNI executables and configurations.
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d

# Whether to install a systemd unit on each node that keeps packets from leaving unencrypted until the agent has started.
# If this is false, the pods do not mount the node's /etc.
bootGuard: true

# Address and port of the metrics on each node, or none. options.metrics-addr takes precedence.
metricsAddr: 0.0.0.0:6782
# The TCP port at 127.0.0.1 where each agent answers the kubelet's probes.
healthPort: 6788

# Whether to add a PodMonitor and alerts for the Prometheus Operator (docs/guides/monitoring.md).
prometheusOperator: false

# A policy lets each agent change only its own node. It is included if the API server supports it (Kubernetes 1.30 and
# newer). Set this to true to include it always, for example with `helm template`, which does not ask the API server.
ownNodePolicy: false

# These five apply to the pods of the agent and of wireguard-go. A node without an agent has no pod network.
podLabels: {}
podAnnotations: {}
# It is added to kubernetes.io/os: linux.
nodeSelector: {}
affinity: {}
# If the list is empty, the pods tolerate all taints. Otherwise they tolerate these and node.kubernetes.io/not-ready,
# because a node becomes ready only after its agent has started.
tolerations: []

# More variables of the agent, as in a container's `env`. Each replaces a fixed variable of the same name, and is
# refused if another value sets that variable.
extraEnv: []

# How the agents are replaced. maxSurge is refused, because a node can run only one agent. The pods of wireguard-go are
# always replaced only when you delete them.
updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    maxUnavailable: 1

agent:
  resources:
    requests:
      cpu: 50m
      memory: 128Mi

wireguard:
  # Whether to run wireguard-go on nodes whose kernel has no WireGuard. Only those nodes keep its pod and its requests.
  enabled: true
  resources:
    requests:
      cpu: 250m
      memory: 128Mi
