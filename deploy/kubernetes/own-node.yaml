# Each agent may change only its own Node object, and create Events only about that and its own pod. For Kubernetes 1.30
# and newer, in addition to weavemesh.yaml:
#   kubectl apply -f own-node.yaml
# RBAC cannot do this. Without this policy, an attacker on one node can use the agent's token to change the status, labels
# and annotations of other nodes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weavemesh-own-node
  labels:
    app.kubernetes.io/name: weavemesh
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [nodes, nodes/status]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [events]
  matchConditions:
    - name: is-agent
      expression: request.userInfo.username == 'system:serviceaccount:weavemesh:weavemesh'
  validations:
    # The API server reads the node from the token, which the kubelet requested for the agent's pod.
    - expression: >-
        request.resource.resource != 'nodes' ||
        has(request.userInfo.extra) &&
        'authentication.kubernetes.io/node-name' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/node-name'] == [request.name]
      message: an agent of weavemesh may change only its own node, and its token must name that node
    # Labels decide where pods run. Even a kubelet may not change all labels of its node. The one exception decides only
    # whether the node has a pod of weavemesh-wireguard.
    - expression: >-
        request.resource.resource != 'nodes' ||
        [[object.metadata, oldObject.metadata], [oldObject.metadata, object.metadata]].all(pair,
          !has(pair[0].labels) || pair[0].labels.all(key,
            key == 'weavemesh.io/kernel-wireguard' ||
            (has(pair[1].labels) && key in pair[1].labels && pair[1].labels[key] == pair[0].labels[key])))
      message: an agent of weavemesh may not change labels, except weavemesh.io/kernel-wireguard
    - expression: >-
        request.resource.resource != 'events' ||
        (object.involvedObject.kind == 'Node' &&
          request.userInfo.extra['authentication.kubernetes.io/node-name'] == [object.involvedObject.name]) ||
        (object.involvedObject.kind == 'Pod' &&
          request.userInfo.extra['authentication.kubernetes.io/pod-name'] == [object.involvedObject.name] &&
          request.userInfo.username == 'system:serviceaccount:' + request.namespace + ':weavemesh')
      message: an agent of weavemesh may create Events only about its own node and its own pod
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weavemesh-own-node
  labels:
    app.kubernetes.io/name: weavemesh
spec:
  policyName: weavemesh-own-node
  validationActions: [Deny]
