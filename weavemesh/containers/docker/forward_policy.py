"""Gives the iptables chain FORWARD the policy that Docker would have set without the agent. All calls block.

dockerd sets the policy to DROP only if it enables forwarding itself, so the agent sets it once dockerd runs. From then
on, iptables decides what the host routes, as with Docker alone. Until then, `weavemesh.linux.firewalls.transit` keeps
the host closed. Setting the policy any earlier would cut off the containers and guests of other software.

Like dockerd, the agent sets the policy once, so the operator can change it.
"""

import socket
from collections.abc import Mapping, Sequence
from logging import INFO
from math import inf
from pathlib import Path

from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPNetwork
from weavemesh.containers.docker import daemon
from weavemesh.linux import original_settings
from weavemesh.linux.firewalls import bridges, checks, iptables
from weavemesh.linux.firewalls.iptables import Variant, Version
from weavemesh.linux.original_settings import DOCKER, Enabled

_Table = tuple[Version, Variant]
_Rules = Mapping[_Table, Sequence[str]]


def update(run_dir: Path, mesh: Sequence[IPNetwork] = ()) -> None:
    """Set the policy where it is missing, together with the rules that accept `mesh`, and take back a wrong one.

    Raises UserError or OSError if iptables fails.
    """
    enabled = original_settings.enabled_forwarding(run_dir)
    enabled = {version: state for version, state in enabled.items() if not state.forwarding}
    known = {(version, variant): policy for version, variant, policy in original_settings.forward_policies(run_dir)}
    wanted: set[_Table] = set()
    users: dict[Version, str] = {}
    if enabled and daemon.process_id():
        tables = checks.iptables_rules()
        users = {
            version: user for version, state in enabled.items() if (user := _first_user(version, state, tables=tables))
        }
        wanted = _wanted([version for version, user in users.items() if user == DOCKER], tables)
    elif enabled and known:
        # Docker's chains and policy outlive dockerd. Without the chains, it has not run since the boot.
        wanted = {table for table in _managed(checks.iptables_rules()) if table in known and table[0] in enabled}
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
    original_settings.record_takeover(run_dir, users)


def _first_user(version: Version, enabled: Enabled, *, tables: _Rules) -> str | None:
    """Return who would have enabled forwarding without the agent: DOCKER, another program's bridge, or nobody yet."""
    if enabled.taken_over_by:
        return enabled.taken_over_by
    if daemon.options() & {"ip-forward=false", "firewall-backend=nftables"}:
        return None
    dockers = {name for rules in tables.values() for name in bridges.of_docker(rules)}
    indexes = {name: index for index, name in socket.if_nameindex()}
    if version == 6:
        dockers = {name for name in dockers if name in indexes and bridges.networks(name, 6)}
        # Without `ip6tables`, which is off by default before Docker 27, no rule accepts the packets of IPv6 networks.
        if not dockers or not any(table[0] == 6 for table in _managed(tables)):
            return None
    # The kernel numbers interfaces in the order of their creation.
    started = min((indexes[name] for name in dockers & indexes.keys()), default=inf)
    for link in original_settings.routed_links(version, known=enabled.interfaces):
        if link.kind == "bridge" and link.index < started and not bridges.has_docker_name(link.name):
            return link.name
    return DOCKER


def _wanted(versions: Sequence[Version], tables: _Rules) -> set[_Table]:
    """Return the `filter` tables whose policy should be DROP, given the IP versions that Docker would have enabled."""
    if not versions or daemon.options() & {"iptables=false", "ip-forward-no-drop=true"}:
        return set()
    managed = _managed(tables)
    variant = managed[0][1] if managed else iptables.default_variant()
    return {(version, variant) for version in versions}


def _managed(tables: _Rules) -> list[_Table]:
    return [table for table, rules in tables.items() if "-N DOCKER" in rules]
