# What a user of `kubectl weavemesh` needs (docs/guides/other-hosts.md). It gives nothing to anybody until you bind it:
#   kubectl -n weavemesh create rolebinding weavemesh-plugin --role weavemesh-plugin --user alice
# It amounts to root on all nodes: it runs any command in the agents' pods, which can write programs that the nodes run.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weavemesh-plugin
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
rules:
  # The plugin lists the pods to find the agent of each node. `kubectl exec` gets a pod before it connects.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  # SPDY needs create. WebSockets need get, and from Kubernetes 1.35 on also create.
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [get, create]
---
# Lets the plugin show the conditions of a node that it cannot ask. It works without this:
#   kubectl create clusterrolebinding weavemesh-plugin --clusterrole weavemesh-plugin --user alice
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weavemesh-plugin
  labels:
    app.kubernetes.io/name: weavemesh
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
