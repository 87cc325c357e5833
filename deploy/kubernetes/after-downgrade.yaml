# Removes from all nodes what a later release has left, after going back to 0.2.0 or 0.1.0. Later agents do this
# themselves. Replace EARLIER_IMAGE with the image of the release to which you went back, apply this in the namespace
# weavemesh, and delete the DaemonSet once it has rolled out.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weavemesh-after-downgrade
  labels:
    app.kubernetes.io/name: weavemesh
    app.kubernetes.io/component: after-downgrade
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: weavemesh
      app.kubernetes.io/component: after-downgrade
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weavemesh
        app.kubernetes.io/component: after-downgrade
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      terminationGracePeriodSeconds: 1
      # The pod is ready when this has run. The images have Python, but neither a shell nor ip or nft.
      initContainers:
        - name: remove
          image: EARLIER_IMAGE
          imagePullPolicy: IfNotPresent
          command:
            - python3
            - -c
            - |
              import asyncio, errno, importlib.util
              from weavemesh.linux import nftables, rtnetlink

              for table in {"weavemesh-guard", "weavemesh-kubelets", "weavemesh-services"} & set(nftables.tables()):
                  asyncio.run(nftables.remove(table))
              if importlib.util.find_spec("weavemesh.multicast") is None:
                  rtnetlink.RouteSocket().perform(rtnetlink.delete_link("wmcast"), allowed=[errno.ENODEV])
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [NET_ADMIN]
            seLinuxOptions:
              type: spc_t
      containers:
        - name: done
          image: EARLIER_IMAGE
          imagePullPolicy: IfNotPresent
          command: [python3, -c, "import signal; signal.pause()"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
