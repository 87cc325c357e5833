"""Reads the NTP servers from the configuration of chrony, ntpd and systemd-timesyncd."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_FILES: Final = (
    *("etc/chrony.conf", "etc/chrony/chrony.conf", "etc/chrony/*.d/*", "etc/chrony.d/*", "run/chrony*/*.sources"),
    *("etc/ntp.conf", "etc/ntpsec/ntp.conf"),
    *("etc/systemd/timesyncd.conf", "etc/systemd/timesyncd.conf.d/*.conf", "run/systemd/timesyncd.conf.d/*.conf"),
    "run/systemd/netif/state",
)
_SERVERS: Final = re.compile(r"(?m)^\s*(?:(?:server|pool|peer)[ \t]+(\S+)|NTP[ \t]*=(.*))")


def read(root: Path = Path("/")) -> Iterator[str]:
    """Yield the names and addresses of the servers. This function blocks."""
    for pattern in _FILES:
        with suppress(OSError):
            for path in root.glob(pattern):
                for server, several in _SERVERS.findall(path.read_text(errors="replace")):
                    yield from (server or several).split()
