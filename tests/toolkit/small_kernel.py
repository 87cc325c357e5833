"""Makes the kernel refuse features to the agent of one machine, as a kernel does that was built without them.

Their names are misspelt on the way to the kernel, so all answers are the kernel's own.
"""

import os
import re
from pathlib import Path

import pytest

from tests.toolkit.lab import Machine

HAS_TABLE_OWNERSHIP = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 9)
"""Whether the real kernel has the table flags `owner` and `persist`."""
needs_table_ownership = pytest.mark.skipif(not HAS_TABLE_OWNERSHIP, reason="needs a kernel with table ownership")

_HOOK = """
import re, socket, struct
NAMES = {names!r}

def send(self, content, *flags):
    if self.family == socket.AF_NETLINK:
        content = bytes(content)
        for name in NAMES:
            attribute = struct.pack("=HH", 5 + len(name), 1) + name.encode() + b"\\0"
            content = content.replace(attribute, attribute.upper())
        if "persist" in NAMES:
            header = re.escape(struct.pack("=HH", 8, 2))
            content = re.sub(b"(weavemesh-[a-z-]+\\0+" + header + b")\\0\\0\\0\\6", b"\\\\1\\x80\\0\\0\\2", content)
        (subsystem,) = (kind >> 8 for kind in struct.unpack_from("=H", content, 4))
        if "ctnetlink" in NAMES and self.proto == 12 and subsystem == 1:
            content = content[:4] + struct.pack("=H", 0xFE00) + content[6:]
    return super(socket.socket, self).send(content, *flags)

socket.socket.send = send
"""


def without_table_ownership(*machines: Machine) -> None:
    """Present a kernel before Linux 6.9, on which other programs can change the agent's tables."""
    for machine in machines:
        machine.write_file("/run/wm-private/kernel/sitecustomize.py", _HOOK.format(names=("persist",)))
        machine.environment["PYTHONPATH"] = "/run/wm-private/kernel"


def leave_out(machine: Machine, folder: Path, *names: str) -> None:
    """Call this before the agent starts.

    A name is an nftables expression, a kind of interface, `ctnetlink`, or the table flag `persist`.
    """
    hook = folder / f"kernel-of-{machine.name}"
    hook.mkdir()
    (hook / "sitecustomize.py").write_text(_HOOK.format(names=names))
    machine.environment["PYTHONPATH"] = str(hook)
