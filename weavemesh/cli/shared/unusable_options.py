"""Finds options that are well-formed but cannot work: ports that weavemesh uses itself, and unreachable addresses.

Earlier releases accepted such values, and a host that has saved such a value must still be able to start. `weavemesh
up` therefore rejects only new values, and warns about saved values.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.access.devices.requests import PORT as DEVICES_PORT
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.cli.shared.targets import unreachable
from weavemesh.config import options_file
from weavemesh.config.agent_config import AgentConfig, check
from weavemesh.config.kept import KEPT, last_options
from weavemesh.config.options import Options, environment_options, merge
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.operations.mirror.devices import VXLAN_PORT

_OWN_PORTS: Final = {MULTICAST_PORT: "multicast", DEVICES_PORT: "devices", VXLAN_PORT: "mirrors"}


def unusable(config: AgentConfig, *, knows_ranges: bool = True) -> Iterator[UserError]:
    """Yield an error for each option that names a port that weavemesh needs itself, or an unreachable address.

    Set `knows_ranges` to False if the mesh's address ranges may still change.
    """
    user = "relaying" if config.relay and config.port in RELAY_PORTS else _OWN_PORTS.get(config.port)
    if user is not None:
        sentence = f"--port: weavemesh needs UDP port {config.port} for {user}"
        yield UserError(sentence, remedy="choose another port", exit_status=2)
    if config.metrics_addr is not None and config.metrics_addr.port == config.port:
        sentence = f"--metrics-addr: weavemesh needs TCP port {config.port} for control links"
        yield UserError(sentence, remedy="choose another port, such as 6782", exit_status=2)
    ranges = config.ranges if knows_ranges else ()
    for target in (*config.targets, *(endpoint.text() for endpoint in config.advertise)):
        if error := unreachable(target, ranges=ranges, domain=config.dns_domain):
            yield error


def refuse_new(written: Options, *, state_dir: Path, knows_ranges: bool) -> None:
    """Raise UserError if a newly given option names a port that weavemesh needs itself, or an unreachable address.

    Values that are already in the options file, or were saved when the agent last ran, are tolerated.
    """

    def errors(options: Options) -> list[UserError]:
        # Malformed options are ignored, because they are reported later during startup.
        with suppress(UserError):
            config = check(options, state_dir=state_dir, run_dir=Path(), environment={})
            return list(unusable(config, knows_ranges=knows_ranges))
        return []

    last, file_options = last_options(state_dir), Options()
    with suppress(UserError):
        file_options = environment_options(options_file.variables())
    stored = {error.problem for options in (last, merge(file_options, last.only(KEPT))) for error in errors(options)}
    for error in errors(merge(written, file_options, last.only(KEPT))):
        if error.problem not in stored:
            raise error
