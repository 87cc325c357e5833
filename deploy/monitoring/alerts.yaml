# Alerts for Prometheus (docs/guides/monitoring.md). `summary` is the problem, `description` the remedy. All wait for ten
# minutes, so that no restart of an agent or a host fires one.
groups:
  - name: weavemesh
    rules:
      - alert: WeavemeshAgentDown
        expr: up{job="weavemesh"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The agent on {{ $labels.instance }} does not answer. No new pods can start there.
          description: >-
            Run `weavemesh status` on that host. On Kubernetes, look at the agent's pod with
            `kubectl -n weavemesh get pods -o wide`. Existing pods stay connected while the host runs. If the host is gone for
            good, remove it from the targets of Prometheus.

      - alert: WeavemeshHostProblem
        expr: weavemesh_own_problems > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has problems of its own: {{ $value }}."
          description: Run `weavemesh status` on that host. It lists each problem with its remedy.

      # One alert for each peer, not for each tunnel: all other hosts have lost their tunnel to a dead one.
      - alert: WeavemeshTunnelDown
        expr: >-
          count by (job, peer, nickname) (
            (weavemesh_peer_live == 0)
            * on (job, instance, peer) group_left (nickname) weavemesh_peer_info
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Hosts without a working tunnel to {{ $labels.nickname }}: {{ $value }}. Packets between them are dropped."
          description: >-
            Run `weavemesh status` on one of these hosts; the dashboard lists them. If {{ $labels.nickname }} is gone for good,
            run `weavemesh rmpeer {{ $labels.peer }}`, or delete its Node object on Kubernetes.

      # Prometheus often reaches only the agents on its own side, so one side is enough.
      - alert: WeavemeshPlaceCutOff
        expr: sum by (job, own_place, place) (weavemesh_place_live_tunnels) == 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: No tunnel works between {{ $labels.own_place }} and {{ $labels.place }}. All packets between them are dropped.
          description: >-
            Check the firewalls and the network between the two, and that the hosts there run. `weavemesh status places` shows
            the tunnels. On Kubernetes, `kubectl describe node` shows what each side sees.

      - alert: WeavemeshNodeConditionUnknown
        expr: max by (job, node) (weavemesh_node_condition_unknown) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The node {{ $labels.node }} is Ready, but no agent keeps its condition WeavemeshProblem up to date.
          description: >-
            Run `kubectl weavemesh status --on {{ $labels.node }}`, and read that agent's log. If the node is no longer to
            run an agent, remove the condition as in the last step of uninstalling.

      - alert: WeavemeshPacketLoss
        expr: >-
          count by (job, peer, nickname) (
            (weavemesh_peer_loss > 0.1 and weavemesh_peer_live == 1)
            * on (job, instance, peer) group_left (nickname) weavemesh_peer_info
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Hosts that lose more than 10 % of the packets to {{ $labels.nickname }}: {{ $value }}."
          description: >-
            Run `weavemesh why {{ $labels.nickname }}` on one of these hosts; the dashboard lists them. Then check the network
            between the two, and the load of both.

      # A runtime asks for 20 seconds, and later again. In between, no pod waits.
      - alert: WeavemeshPodsWaitForAddress
        expr: max_over_time(weave_ipam_pending_allocates[5m]) + max_over_time(weave_ipam_pending_claims[5m]) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Pods on {{ $labels.instance }} get no address and cannot start.
          description: >-
            Run `weavemesh status` on that host. It says why. Usually the hosts that own free addresses are down; start them.

      - alert: WeavemeshAddressesRunOut
        expr: sum by (job) (weave_ips) / max by (job) (weave_max_ips) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the mesh's addresses are in use."
          description: >-
            Remove pods, or dead hosts with `weavemesh rmpeer`. The range of a mesh cannot be changed, so plan a new mesh with a
            larger --ipalloc-range.
