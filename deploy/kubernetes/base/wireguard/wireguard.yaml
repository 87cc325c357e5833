# Runs wireguard-go on nodes whose kernel has no WireGuard, so that the tunnels outlive the agent's pods.
# Its pods are replaced only when you delete them, because this interrupts the tunnels of the node.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weavemesh-wireguard
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
    app.kubernetes.io/component: wireguard
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: weavemesh
      app.kubernetes.io/component: wireguard
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weavemesh
        app.kubernetes.io/component: wireguard
    spec:
      # It sends no requests to the API server.
      automountServiceAccountToken: false
      # The tunnel device is in the network of the host.
      hostNetwork: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      # An agent that uses kernel WireGuard sets this label. The idle pod is then deleted, and reserves nothing.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: weavemesh.io/kernel-wireguard, operator: DoesNotExist}
      tolerations:
        - operator: Exists
      # As PID 1, the container would ignore a SIGTERM while it starts. It would then be killed, and leave its socket.
      shareProcessNamespace: true
      terminationGracePeriodSeconds: 5
      containers:
        - name: wireguard
          image: ghcr.io/weavemesh/weavemesh:0.8.0
          imagePullPolicy: IfNotPresent
          command: [weavemesh, kubernetes, wireguard]
          # `kubectl describe pod` then shows why it has failed. On some clusters, `kubectl logs` needs this network.
          terminationMessagePolicy: FallbackToLogsOnError
          # On a full node, the CPU request limits the throughput of the tunnels.
          resources:
            requests:
              cpu: 250m
              memory: 128Mi
          securityContext:
            # Only root can use /dev/net/tun and the folder of the control socket.
            runAsUser: 0
            privileged: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add:
                # Creates the TUN device.
                - NET_ADMIN
                # Listens at a port below 1024, such as WEAVEMESH_PORT=443.
                - NET_BIND_SERVICE
            seLinuxOptions:
              type: spc_t
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            # The control socket, which the agent uses.
            - name: wireguard
              mountPath: /var/run/wireguard
            # /dev/net/tun. The folder is mounted, because a kernel with WireGuard may not have this device.
            - name: dev-net
              mountPath: /dev/net
      volumes:
        - name: wireguard
          hostPath:
            path: /run/weavemesh/wireguard
            type: DirectoryOrCreate
        - name: dev-net
          hostPath:
            path: /dev/net
            type: DirectoryOrCreate
