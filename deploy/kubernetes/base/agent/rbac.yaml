apiVersion: v1
kind: ServiceAccount
metadata:
  name: weavemesh
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
rules:
  # list: find the other nodes and their addresses. watch: notice new nodes, and deleted nodes, whose addresses are then
  # given to others.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # list, watch: the labels and named ports of the pods on the agent's own node. RBAC cannot limit it to these.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
  # list, watch: the network policies, which the agent enforces for the pods of its node, and the labels of namespaces,
  # which policies can select.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  # list: `weavemesh status` reports policies of these kinds, because the agent does not enforce them.
  - apiGroups: [policy.networking.k8s.io]
    resources: [adminnetworkpolicies, baselineadminnetworkpolicies]
    verbs: [list]
  # list: policies with domains need the address of the cluster's DNS. `weavemesh why` accepts the names of Services.
  - apiGroups: [""]
    resources: [services]
    verbs: [list]
  # list, watch: publish DNS names for the ready pods of Services with the label weavemesh.io/export=true. RBAC cannot
  # limit it to that label. list: `weavemesh why` finds the pods behind a Service.
  # With an admin key, the agent also watches the addresses of the API servers, to keep them out of routes.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  # list: before the mesh is created, check that its address range does not overlap those of Services.
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list]
  # patch: write the annotations weavemesh.io/peer, /address and /ring and the label weavemesh.io/kernel-wireguard of the
  # agent's own node, keep its condition WeavemeshProblem, and set NetworkUnavailable to false. Some clouds set that so
  # that no pods start before the network works. The permission is for the status only, so that agents cannot taint
  # nodes. RBAC cannot limit it to the own node; own-node.yaml does this.
  - apiGroups: [""]
    resources: [nodes/status]
    verbs: [patch]
  # create: Events about the agent's own pod, and about its node, which go into the namespace default. own-node.yaml
  # limits it to these.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: weavemesh
subjects:
  - kind: ServiceAccount
    name: weavemesh
    namespace: weavemesh
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weavemesh
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
rules:
  # create: the first agent creates the ConfigMap that names the founder of the mesh. RBAC cannot limit this to a name.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  # get: read the founder. update: name another one if its node was deleted before the mesh existed.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weavemesh]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weavemesh
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weavemesh
subjects:
  - kind: ServiceAccount
    name: weavemesh
    namespace: weavemesh
