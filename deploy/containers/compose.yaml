# The agent of this host: docs/guides/container-hosts.md. Its options are in /etc/weavemesh/options.
services:
  weavemesh:
    image: localhost/weavemesh:current
    pull_policy: never
    container_name: weavemesh
    command: [up, --foreground]
    restart: unless-stopped
    logging: {driver: local}
    # The agent configures tunnels, routes and interfaces in the network of the host.
    network_mode: host
    # It finds dockerd and the containers by their processes.
    pid: host
    read_only: true
    cap_drop: [ALL]
    cap_add:
      - NET_ADMIN         # configures the network
      - NET_RAW           # sends connectivity checks from the port of WireGuard
      - NET_BIND_SERVICE  # answers DNS questions at port 53
      - SYS_ADMIN         # enters the network namespaces of containers
      - SYS_PTRACE        # opens these namespaces
    # The profiles of SELinux and AppArmor for containers forbid the use of the host's sockets and processes.
    security_opt: [no-new-privileges, label=disable, apparmor=unconfined]
    # These two are for wireguard-go, if the kernel has no WireGuard.
    devices: [/dev/net/tun]
    tmpfs: [/var/run/wireguard]
    volumes:
      - /etc/weavemesh:/etc/weavemesh:ro       # the secret and the options
      - /var/lib/weavemesh:/var/lib/weavemesh  # identity and addresses
      - /var/lib/cni:/var/lib/cni              # the pods that were deleted while no agent ran
      - /run:/run:rslave                       # sockets of the agent and of Docker, and network namespaces
      - /proc/sys/net:/host/proc/sys/net       # /proc/sys of a container is read-only
    environment:
      WEAVEMESH_PROC_SYS: /host/proc/sys
      # The agent reads its options file itself, and `weavemesh up` can start it.
      WEAVEMESH_SERVICE: container
