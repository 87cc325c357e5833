# The agent of each node. Tunnels over UDP outlast its restarts, because they belong to the kernel or to the
# DaemonSet weavemesh-wireguard.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weavemesh
  namespace: weavemesh
  labels:
    app.kubernetes.io/name: weavemesh
    app.kubernetes.io/component: agent
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: weavemesh
      app.kubernetes.io/component: agent
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weavemesh
        app.kubernetes.io/component: agent
      annotations:
        kubectl.kubernetes.io/default-container: agent
    spec:
      serviceAccountName: weavemesh
      # The agent configures tunnels, routes and interfaces in the network of the host.
      hostNetwork: true
      # Use the DNS servers of the host. Those of the cluster run in pods, which need this network first.
      dnsPolicy: Default
      # Other pods need this network. So the agent is scheduled before them, and not evicted.
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        # Run on every node: also on control planes, on nodes that are not ready because they wait for this network, and
        # on nodes that are being drained, whose last pods still need it.
        - operator: Exists
      # The agent stops in less than a second, and the tunnels continue to work.
      terminationGracePeriodSeconds: 10
      # Boot guard: installs a systemd unit that keeps packets from leaving unencrypted before this pod has started.
      initContainers:
        - name: boot-guard
          image: ghcr.io/weavemesh/weavemesh:0.8.0
          imagePullPolicy: IfNotPresent
          # This ignores the exit status, so that no failure keeps the agent from starting. `status` reports it instead.
          command: [python3, -Sc, "import subprocess, sys; subprocess.call(sys.argv[1:])"]
          args:
            - weavemesh
            - kubernetes
            - boot-guard
            # The paths of the volumes cni-bin, cni-conf and state.
            - --node-bin-dir=/opt/cni/bin
            - --node-conf-dir=/etc/cni/net.d
            - --node-state-dir=/var/lib/weavemesh
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests:
              cpu: 50m
              memory: 128Mi
          securityContext:
            runAsUser: 0
            privileged: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add:
                # Writes to a CNI directory that belongs to another user.
                - DAC_OVERRIDE
            seLinuxOptions:
              type: spc_t
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            # For /etc/systemd/system. A node may lack that directory, and a mount that fails would stop the pod.
            - name: etc
              mountPath: /host/etc
            # The unit's program goes here.
            - name: cni-bin
              mountPath: /opt/cni/bin
            # The report for the agent.
            - name: boot-guard
              mountPath: /run/boot-guard
      containers:
        - name: agent
          image: ghcr.io/weavemesh/weavemesh:0.8.0
          imagePullPolicy: IfNotPresent
          command: [weavemesh, kubernetes, agent]
          # `kubectl describe pod` then shows why it has failed. On some clusters, `kubectl logs` needs this network.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: WEAVEMESH_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: WEAVEMESH_POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # The agent changes network settings of the host here, because /proc/sys of a container is read-only.
            - name: WEAVEMESH_PROC_SYS
              value: /host/proc/sys
            # Use WireGuard of the kernel, or else wireguard-go in the pod of weavemesh-wireguard.
            - name: WEAVEMESH_DATAPATH
              value: held
            # Metrics for Prometheus, at all addresses of the node. They contain no secrets. Use 127.0.0.1:6782 to serve
            # them only on the node itself, or none to switch them off.
            - name: WEAVEMESH_METRICS_ADDR
              value: 0.0.0.0:6782
            # The agent answers the probes below at this address.
            - name: WEAVEMESH_HEALTH_ADDR
              value: 127.0.0.1:6788
            # Options of `weavemesh up` are variables: --ipalloc-range is WEAVEMESH_IPALLOC_RANGE.
          # On a full node, the agent gets no more CPU time than this (docs/reference/kubernetes.md).
          resources:
            requests:
              cpu: 50m
              memory: 128Mi
            # There are no limits, because all pods of the node depend on the agent.
          securityContext:
            # The files, sockets and interfaces of the host belong to root. The agent gets only the capabilities below.
            runAsUser: 0
            privileged: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add:
                # Configures the tunnel device, routes, pods' interfaces, network settings and nftables.
                - NET_ADMIN
                # Opens raw sockets, which send connectivity checks from the port of WireGuard.
                - NET_RAW
                # Answers DNS questions at port 53.
                - NET_BIND_SERVICE
                # Enters the network namespaces of pods to configure their interfaces. setns(2) requires this capability.
                - SYS_ADMIN
                # `weavemesh capture` runs tcpdump, which sets its groups when it starts.
                - SETGID
                # Writes to CNI directories that belong to another user, as Kubespray and some plugin archives leave them.
                - DAC_OVERRIDE
            # With SELinux, only this type may use the folders below. Without SELinux, this has no effect.
            seLinuxOptions:
              type: spc_t
            seccompProfile:
              type: RuntimeDefault
          # The agent may have to wait for the API server or for other nodes. So it is restarted only after an hour.
          startupProbe:
            httpGet: {host: 127.0.0.1, port: 6788, path: "/readyz?exclude=rollout"}
            # An earlier probe would always fail.
            initialDelaySeconds: 3
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 1800
          # A rollout stops here if the new agent has lost tunnels. Once it is ready, an agent stays so, because a rollout
          # replaces all unready pods at once.
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 6788, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 100000000
          # This checks only that the agent answers. A restart would not help if other nodes are down.
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 6788, path: /livez}
            periodSeconds: 30
            timeoutSeconds: 30
            failureThreshold: 4
          volumeMounts:
            # The cluster secret, and a second one while it is being replaced.
            - name: secret
              mountPath: /etc/weavemesh
              readOnly: true
            # Identity, addresses and the known peers. These files must survive restarts and reboots.
            - name: state
              mountPath: /var/lib/weavemesh
            # Sockets of the agent. The CNI executable, which runs on the host, uses one of them.
            - name: run
              mountPath: /run/weavemesh
            # The control socket of wireguard-go in the pod of weavemesh-wireguard.
            - name: wireguard
              mountPath: /var/run/wireguard
            # /dev/net/tun. The agent runs wireguard-go itself while that pod is replaced.
            - name: dev-net
              mountPath: /dev/net
            # The CNI executable stores DEL requests here while no agent runs.
            - name: tombstones
              mountPath: /var/lib/cni/weavemesh-tombstones
            # The agent installs the CNI executables here.
            - name: cni-bin
              mountPath: /opt/cni/bin
            # The agent installs the CNI configuration here.
            - name: cni-conf
              mountPath: /etc/cni/net.d
            # Settings for forwarding, IPv6 and reverse path filters.
            - name: proc-sys-net
              mountPath: /host/proc/sys/net
            # The lock file of iptables-legacy.
            - name: xtables-lock
              mountPath: /run/xtables.lock
            # Boot guard: the report of the init container.
            - name: boot-guard
              mountPath: /run/boot-guard
              readOnly: true
            # Temporary files.
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: secret
          secret:
            # Not optional: the pod waits until the Secret exists, and `kubectl describe` shows this.
            secretName: weavemesh
            defaultMode: 0400
        # If you change the path of state, cni-bin or cni-conf, also change the arguments of the init container.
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
        - name: dev-net
          hostPath:
            path: /dev/net
            type: DirectoryOrCreate
        - name: tombstones
          hostPath:
            path: /var/lib/cni/weavemesh-tombstones
            type: DirectoryOrCreate
        - name: cni-bin
          hostPath:
            path: /opt/cni/bin
            type: DirectoryOrCreate
        - name: cni-conf
          hostPath:
            path: /etc/cni/net.d
            type: DirectoryOrCreate
        - name: proc-sys-net
          hostPath:
            path: /proc/sys/net
            type: Directory
        - name: xtables-lock
          hostPath:
            path: /run/xtables.lock
            type: FileOrCreate
        # Boot guard: only the init container mounts this.
        - name: etc
          hostPath:
            path: /etc
            type: Directory
        # Boot guard: the report of the init container.
        - name: boot-guard
          emptyDir: {}
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 16Mi
