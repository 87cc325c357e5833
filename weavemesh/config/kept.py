"""What a start takes over from earlier ones. For all other options, only what is written now counts."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.config.agent_config import DEFAULT_PORT, parse_target
from weavemesh.config.options import Options, last_start
from weavemesh.credentials.cluster_secret import ENVIRONMENT

KEPT: Final = frozenset(
    ("targets", "ipalloc_range", "ipalloc_default_subnet", "ipalloc_range6", "port", "interface", "secret_file")
)
"""Without these options, a host would not find its mesh again after `weavemesh stop` and `weavemesh up`."""


def kept_options(written: Options, *, state_dir: Path, environment: Mapping[str, str]) -> Options:
    """The options that count in addition to the written ones. UserError if their file is damaged."""
    last = last_start(state_dir)
    if last is None:
        return Options()
    earlier = last.succeeded
    if earlier is None and last.options.targets and not written.targets:
        # The first start was still waiting for its hosts. Without them, this host would create a mesh of its own.
        earlier = last.options
    names = KEPT - written.given().keys()
    if ENVIRONMENT in environment:
        names -= {"secret_file"}
    earlier = earlier or Options()
    port = earlier.port or str(DEFAULT_PORT)
    if earlier.targets and written.port not in (None, port):
        # A host without a port has ours, but does not change its port with us.
        targets = tuple(parse_target(text, default_port=int(port)) for text in earlier.targets)
        earlier = replace(earlier, targets=targets)
    return earlier.only(names)


def last_options(state_dir: Path) -> Options:
    """All options of the running agent, or of the last one. Empty if they cannot be read."""
    with suppress(UserError):
        if (last := last_start(state_dir)) is not None:
            return last.options
    return Options()
