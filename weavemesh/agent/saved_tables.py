"""Removes the copies of our tables that a saved ruleset has loaded at boot.

A service takes a table that it finds for that of the previous agent. It leaves the table in place until it knows enough
to replace it, which can take long. After a boot, such a table protects nothing, and may be months old.
"""

import socket
from contextlib import suppress
from logging import INFO

from weavemesh.base import state_files
from weavemesh.base.logs import Event, log
from weavemesh.config.agent_config import AgentConfig
from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE, POD_LINK
from weavemesh.linux.nftables import ruleset


async def remove_after_boot(config: AgentConfig) -> None:
    """Remove the tables if this is the first agent since the boot. Call this before the tunnel device is created."""
    names = [name for _, name in socket.if_nameindex()]
    has_interfaces = any(name in (config.interface, DEVICES_INTERFACE) or POD_LINK.fullmatch(name) for name in names)
    # Neither sign is enough alone: a userspace tunnel device can die, and the run directory can be lost.
    if has_interfaces or state_files.GUARD.path(config.run_dir).exists():
        return
    kept = tuple(table.name for table in claims.TABLES if table.protects_host)
    # If this fails, the services still take the tables over.
    with suppress(ruleset.NftablesError):
        for name in await ruleset.remove_all(keep=lambda _, name: name.startswith(kept)):
            log(INFO, Event.KERNEL_CHANGED, action=f"removed the nftables table {name}", reason="it predates the boot")
