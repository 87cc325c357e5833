"""Gives the iptables chain FORWARD the policy that Docker would have set without the agent. All calls block.

dockerd sets the policy to DROP only if it enables forwarding itself. If the agent has enabled it, the host would
otherwise route for its neighbours. Like dockerd, the agent sets the policy once, so the operator can change it.
"""

import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from logging import INFO
from pathlib import Path

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPNetwork
from weavemesh.containers.docker import daemon
from weavemesh.linux import original_settings
from weavemesh.linux.firewalls import bridges, checks, iptables
from weavemesh.linux.firewalls.iptables import Variant, Version
from weavemesh.linux.sysctl import FORWARDING

_DATA = Path("/var/lib/docker/network")


def before_sysctl_change(run_dir: Path, values: Mapping[str, str]) -> None:
    """Record the sysctls that are about to change, and set the policy before forwarding is enabled."""
    original_settings.record(run_dir, values)
    if values.keys() & FORWARDING.values():
        # `DockerNetwork` tries again when dockerd runs, and reports a failure.
        with suppress(UserError, OSError):
            update(run_dir)


def update(run_dir: Path, mesh: Sequence[IPNetwork] = ()) -> None:
    """Set the policy where it is missing, together with the rules that accept `mesh`, and take back a wrong one.

    Raises UserError or OSError if iptables fails.
    """
    versions, originals = original_settings.enabled_forwarding(run_dir), original_settings.forward_policies(run_dir)
    # During a boot, systemd creates Docker's socket before it starts the agent. Other hosts have only Docker's data.
    is_expected = not originals and (daemon.SOCKET.exists() or _DATA.exists()) and shutil.which("dockerd")
    known = {(version, variant): policy for version, variant, policy in originals}
    wanted = {table for table in known if table[0] in versions}
    if versions and (daemon.process_id() or is_expected):
        wanted = _wanted(versions)
    for table in sorted(wanted ^ known.keys()):
        rules = iptables.list_chain(*table, "filter", "FORWARD")
        before = rules[0].split()[2] if rules else "ACCEPT"
        if table in wanted:
            policy, known[table] = "DROP", before
        else:
            policy = known.pop(table)
        # ufw sets the policy too, and may have been enabled in the meantime.
        if policy != before and (policy == "DROP" or not any(" -j ufw" in rule for rule in rules)):
            iptables.update(*table, mesh, forward_policy=policy)
            log(INFO, Event.KERNEL_CHANGED, action=f"setting the IPv{table[0]} FORWARD policy to {policy} for Docker")
        original_settings.record_forward_policies(run_dir, [(*key, original) for key, original in known.items()])


def _wanted(versions: Sequence[Version]) -> set[tuple[Version, Variant]]:
    """Return the `filter` tables whose policy should be DROP, given the IP versions that the agent has enabled."""
    options = daemon.options()
    if options & {"iptables=false", "ip-forward=false", "ip-forward-no-drop=true", "firewall-backend=nftables"}:
        return set()
    tables = checks.iptables_rules()
    managed = [table for table, rules in tables.items() if "-N DOCKER" in rules]
    variant = managed[0][1] if managed else iptables.default_variant()
    # Without `ip6tables`, which is off by default before Docker 27, no rule accepts the packets of IPv6 networks.
    names = bridges.of_docker(tables.get((4, variant), ()))
    needs_ipv6 = (6, variant) not in managed and any(bridges.networks(name, 6) for name in names)
    return {(version, variant) for version in versions if version == 4 or not needs_ipv6}
