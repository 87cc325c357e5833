"""Warns about changed options that can cut hosts off from the mesh until somebody logs in there."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from ipam_crdt import SnapshotCorrupt
from ipam_crdt.snapshot import read_snapshot
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import SealBroken, read_file
from weavemesh.config.agent_config import AgentConfig, check, parse_target
from weavemesh.config.options import Options


def warnings(last: Options, wanted: Options, *, state_dir: Path) -> list[str]:
    """Return the warnings for a restart with the `wanted` options. A host that is alone in its mesh gets none."""
    # Invalid options and damaged state are reported when the agent starts.
    with suppress(UserError, SealBroken, SnapshotCorrupt):
        old, new = (check(options, state_dir=state_dir, run_dir=Path(), environment={}) for options in (last, wanted))
        risks = [f"warning: {sentence}" for sentence in _risks(old, new, targets=wanted.targets or ())]
        if risks and len(read_snapshot(read_file(state_dir, state_files.RING) or b"").ring.owners()) > 1:
            return risks
    return []


def _risks(old: AgentConfig, new: AgentConfig, *, targets: tuple[str, ...]) -> Iterator[str]:
    if old.port != new.port:
        yield (
            f"hosts behind NATs that reach only this host do not learn of port {new.port}; first run `weavemesh "
            f"connect HOST:{new.port}` on them, where HOST is this host's address; `--port {old.port}` brings back "
            "any that are cut off"
        )
        at_old_port = {parse_target(text, default_port=old.port) for text in targets}
        if moved := sorted(at_old_port.intersection(old.targets).difference(new.targets)):
            yield (
                f"hosts that are given without a port are now dialled at port {new.port}; if they keep their port, "
                f"write it out, as in {moved[0]}"
            )
    elif dropped := [endpoint.text() for endpoint in old.advertise if endpoint not in new.advertise]:
        yield (
            f"{dropped[0]} is no longer advertised; before it stops working, run `weavemesh connect` with this host's "
            "new address on the hosts behind NATs that reach only this host"
        )
    if old.relay and not new.relay:
        yield "with --no-relay, hosts that reach each other only through this host need another relay"
    if old.discovery and not new.discovery:
        yield "with --no-discovery, hosts that cannot dial this host may be cut off; name them with `weavemesh connect`"
    if old.proxy and not new.proxy:
        yield f"without the proxy {old.proxy.address}, this host is cut off unless it reaches another host directly"
