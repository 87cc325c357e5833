apiVersion: v1
kind: Namespace
metadata:
  name: weavemesh
  annotations:
    # The namespace may hold the only copy of the cluster secret, so Helm, Argo CD and Flux must never delete it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/name: weavemesh
    # The pods use the network of the host and mount its folders. The pod security levels "baseline" and "restricted"
    # forbid both. Do not run anything else in this namespace.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
