# Removes weavemesh from all Linux nodes. docs/guides/kubernetes.md, "Uninstall", has the commands for these steps:
#   1. Delete the DaemonSet weavemesh, and apply this file.
#   2. Delete all pods that do not use the host network. Each node waits for its pods, because deleting them needs the
#      CNI configuration and the executable. Then it removes everything.
#   3. Wait: kubectl -n weavemesh rollout status daemonset/weavemesh-uninstall
#   4. Install the next network. If it has the same address range, it cannot work before step 3 has ended.
#   5. Delete the namespace and the cluster role, and what the agents have written into the Node objects.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weavemesh-uninstall
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
    app.kubernetes.io/component: uninstall
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: weavemesh
      app.kubernetes.io/component: uninstall
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # All nodes at once.
      maxUnavailable: 100%
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weavemesh
        app.kubernetes.io/component: uninstall
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      terminationGracePeriodSeconds: 5
      # The pod is ready when everything is removed from the node.
      initContainers:
        - name: uninstall
          image: ghcr.io/weavemesh/weavemesh:0.8.0
          imagePullPolicy: IfNotPresent
          command: [weavemesh, kubernetes, uninstall]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: &rights
            runAsUser: 0
            privileged: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add:
                # Removes the tunnel device, routes and rules in nftables.
                - NET_ADMIN
                # Removes rules of iptables-legacy, which opens a raw socket.
                - NET_RAW
                # Removes files from CNI directories that belong to another user.
                - DAC_OVERRIDE
            seLinuxOptions:
              type: spc_t
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: state
              mountPath: /var/lib/weavemesh
            - name: run
              mountPath: /run/weavemesh
            - name: wireguard
              mountPath: /var/run/wireguard
            - name: tombstones
              mountPath: /var/lib/cni/weavemesh-tombstones
            # The cache of libcni, which may still list deleted pods.
            - name: results
              mountPath: /var/lib/cni/results
            - name: cni-bin
              mountPath: /opt/cni/bin
            - name: cni-conf
              mountPath: /etc/cni/net.d
            - name: xtables-lock
              mountPath: /run/xtables.lock
            # Boot guard: its unit is in /etc/systemd/system, which a node may lack.
            - name: etc
              mountPath: /host/etc
            - name: tmp
              mountPath: /tmp
      containers:
        - name: done
          image: ghcr.io/weavemesh/weavemesh:0.8.0
          imagePullPolicy: IfNotPresent
          command: [weavemesh, kubernetes, uninstall, --stay]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: *rights
          volumeMounts:
            - {name: state, mountPath: /var/lib/weavemesh}
            - {name: run, mountPath: /run/weavemesh}
            - {name: wireguard, mountPath: /var/run/wireguard}
            - {name: tombstones, mountPath: /var/lib/cni/weavemesh-tombstones}
            - {name: results, mountPath: /var/lib/cni/results}
            - {name: cni-bin, mountPath: /opt/cni/bin}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: xtables-lock, mountPath: /run/xtables.lock}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: state
          hostPath:
            path: /var/lib/weavemesh
            type: DirectoryOrCreate
        - name: run
          hostPath:
            path: /run/weavemesh
            type: DirectoryOrCreate
        - name: wireguard
          hostPath:
            path: /run/weavemesh/wireguard
            type: DirectoryOrCreate
        - name: tombstones
          hostPath:
            path: /var/lib/cni/weavemesh-tombstones
            type: DirectoryOrCreate
        - name: results
          hostPath:
            path: /var/lib/cni/results
            type: DirectoryOrCreate
        - name: cni-bin
          hostPath:
            path: /opt/cni/bin
            type: DirectoryOrCreate
        - name: cni-conf
          hostPath:
            path: /etc/cni/net.d
            type: DirectoryOrCreate
        - name: xtables-lock
          hostPath:
            path: /run/xtables.lock
            type: FileOrCreate
        # Boot guard: only the init container mounts this.
        - name: etc
          hostPath:
            path: /etc
            type: Directory
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 16Mi
