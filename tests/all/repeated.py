"""Declares which tests are repeated on the guests' kernel and with other versions of wireguard-go.

    python -m tests.all.repeated kernel|image|current|old FILE…

prints those tests of the files that can differ there. All tests run on the host in any case. A file that is not named
here is repeated everywhere. A table maps a file to parts of the names of the only tests that it still repeats.
"""

import re
import sys
from pathlib import Path


def _whole_files(directory, names):
    return {f"{directory}/{name}": () for name in names.split()}


# The guests differ in two ways: WireGuard is in the kernel, and the kernel has another version and other features. So
# they run each kind of rule, route and tunnel. They omit the agent's own logic, and more cases for the same rules.
SAME_ON_KERNEL = {
    # These test commands, options, stored state, messages, and the tools of the tests.
    **_whole_files(
        "e2e",
        """benchmark_logs boot_readiness chaos disk_full domain_explanations flow_rates ipv6_range leftovers messages
        next_start policy_commands remedies restored_backup set ui ui_page why_arrival""",
    ),
    **_whole_files("kernel", "nat_lab"),
    # These test what agents tell each other, which never uses a tunnel.
    **_whole_files(
        "e2e",
        """admin_key directory ephemeral_absences ephemeral_docker ephemeral_fleet expel invented_askers invitations
        joining mesh_file mesh_file_on_nodes names_of_invented_hosts other_hosts protocol_client removed_host
        shared_name status_with_invented_hosts target_names wrong_clock""",
    ),
    # These test the cooperation with other programs, or more cases for rules that other files load.
    **_whole_files(
        "e2e",
        """compose_files container_names container_services dns_problems docker_addresses docker_compose docker_defaults
        docker_hosts docker_removal firewalld_zones libcni ordinary_hosts pods_and_containers policy_hosts runtime
        traefik""",
    ),
    # This one selects its own versions of wireguard-go.
    **_whole_files("e2e", "wireguard_go"),
    "e2e/attacks_on_limits": ("probes_", "connection_tracking", "replayed_allocation"),
    "e2e/captures": ("is_captured", "mirrored_request", "never_copied_again", "mirror_survives"),
    "e2e/check": ("where_packets_stop", "conflicting_routes"),
    "e2e/container_lifecycle": ("through_all_restarts",),
    "e2e/containers": ("each_interface",),
    "e2e/damaged_state": ("each_damage",),
    "e2e/dns": ("other_hosts", "drops_what_it_gets", "another_name_server", "has_the_port", "tunnel_device"),
    "e2e/dns_bursts": ("lookups_of_a_device", "domain_policy"),
    "e2e/dns_outages": ("cookie",),
    "e2e/dns_stand_in": ("survive_restarts", "opens_or_leaks"),
    "e2e/docker_neighbours": ("forward_policy", "bridge_that_docker", "from_its_sandbox"),
    "e2e/ephemeral": ("cut_off",),
    "e2e/guard_at_boot": ("agent_fails", "without_python", "refuses_our_tables"),
    "e2e/hostile_members": ("invented_peers", "wireguard_key", "causes_no_loop", "false_claim", "old_secret"),
    "e2e/hosts": ("neither_ip", "many_addresses"),
    "e2e/ipam_plugin": ("several_networks", "without_fib"),
    "e2e/member_starts": ("without_its_guard", "proc_sys", "unrelated_changes", "route_fails"),
    "e2e/metrics": ("agree_with_status",),
    "e2e/mixed_engines": ("reach_each_other",),
    "e2e/options": ("option_that_is_removed", "can_be_changed"),
    "e2e/podman": (),
    "e2e/podman_ports": ("each_client", "after_a_flush"),
    "e2e/proxy": ("joins_through",),
    "e2e/refusals": ("taken_port", "not_root"),
    "e2e/ring": ("reclaimed_after_its_lease", "gives_away"),
    "e2e/running_agent": ("import_nothing", "replaced_the_files"),
    "e2e/shared_limits": ("thousand_usual_hosts",),
    "e2e/small_kernels": ("all_that_is_optional",),
    "e2e/systemd": ("all_commands",),
    "e2e/turnover": ("twenty_hosts",),
    "e2e/why_other_hosts": ("drops_one_port", "rejects_the_table"),
}

# The versions of wireguard-go differ in how they read and write packets: in batches, with offload, and from which
# address. That concerns paths, relays, packet sizes and loss, but not the rules around a tunnel.
SAME_WITH_ANY_WIREGUARD_GO = {
    **dict.fromkeys(SAME_ON_KERNEL, ()),
    **_whole_files(
        "e2e",
        """clusters datapath devices dns_without_agent docker_egress domain_addresses domain_answers firewall_reload
        domain_gaps flows flows_of_visitors forged_sources guard host_changes host_routing internal_errors kubelets
        like_docker local_firewall_rules multicast_firewalls multicast_policies multicast_restarts
        multicast_runtimes network_managers networks_behind_hosts node_networks other_firewalls overlaps pods
        podman_changes policy_enforcement policy_limits policy_recipes policy_watch private_networks restored_settings
        rotation routes saved_ruleset service_sources slow_agent transit""",
    ),
    **_whole_files(
        "kernel",
        """accept_rules apply cleanup conntrack datapath datapath_change docker domain_sets exposed_address
        firewall_outcomes full_disk guard_exits guard_loader guard_table host host_monitor kube_proxy
        mark_conflicts mirror missed_nat multicast_policies multicast_sources namespace_lock netns nflog nfqueue
        nft_table_guard nft_take_over nftables node_dns_cache other_firewalls packet_filter pod_services pods
        policy_packets policy_rules relay_nftables route_repair rtnetlink saved_ruleset shim sysctl tcp_sockets
        unrelated_routes wireguard wiring""",
    ),
}

# The image's build runs all other files. Debian 13's differs from it only in deploy/image/wireguard-go.patch, which
# concerns address families, fragments and source addresses. Debian 12's is simpler, and a Debian 12 host without kernel
# WireGuard runs all tests with it. Both repeat the tests of those subjects, and a few of each other subject.
SAME_AS_WITH_THE_IMAGE = {
    **SAME_WITH_ANY_WIREGUARD_GO,
    **_whole_files("e2e", "attacks_on_paths moved_hosts netem stopped_agent"),
    "e2e/lossy_paths": ("left_for_a_relay", "throttled_udp"),
    "e2e/multicast": ("each_datagram_once",),
    "e2e/nat": ("relayed_packets", "restarted_relay", "new_address"),
    "e2e/tcp_fallback": ("to_tcp_and_back",),
}

TABLES = {
    "kernel": SAME_ON_KERNEL,
    "image": SAME_WITH_ANY_WIREGUARD_GO,
    "current": SAME_AS_WITH_THE_IMAGE,
    "old": SAME_AS_WITH_THE_IMAGE,
}


def tests_in(path):
    return re.findall(r"^(?:async )?def (test_\w+)", path.read_text(), re.MULTILINE)


def repeated(place, path):
    """Return the arguments with which pytest runs what this place repeats of a file."""
    kept = TABLES[place].get(f"{path.parent.name}/{path.stem.removeprefix('test_')}")
    if kept is None:
        return [str(path)]
    return [f"{path}::{name}" for name in tests_in(path) if any(words in name for words in kept)]


if __name__ == "__main__":
    selected = [argument for file in sys.argv[2:] for argument in repeated(sys.argv[1], Path(file))]
    # Without arguments, pytest would run all tests of the project.
    if not selected:
        sys.exit("none of these files is repeated there")
    print(*selected)
