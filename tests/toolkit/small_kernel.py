"""Makes the kernel refuse features to the agent of one machine, as a kernel does that was built without them.

Their names are misspelt on the way to the kernel, so all answers are the kernel's own.
"""

from pathlib import Path

from tests.toolkit.lab import Machine

_HOOK = """
import socket, struct
NAMES = {names!r}

def send(self, content, *flags):
    if self.family == socket.AF_NETLINK:
        content = bytes(content)
        for name in NAMES:
            attribute = struct.pack("=HH", 5 + len(name), 1) + name.encode() + b"\\0"
            content = content.replace(attribute, attribute.upper())
        (subsystem,) = (kind >> 8 for kind in struct.unpack_from("=H", content, 4))
        if "ctnetlink" in NAMES and self.proto == 12 and subsystem == 1:
            content = content[:4] + struct.pack("=H", 0xFE00) + content[6:]
    return super(socket.socket, self).send(content, *flags)

def create(self, family=-1, type=-1, proto=-1, fileno=None, *, create=socket.socket.__init__):
    create(self, family, type, 31 if "xfrm" in NAMES and (family, proto) == (socket.AF_NETLINK, 6) else proto, fileno)

socket.socket.send, socket.socket.__init__ = send, create
"""


def leave_out(machine: Machine, folder: Path, *names: str) -> None:
    """Call this before the agent starts.

    A name is an nftables expression, a kind of interface, `ctnetlink` or `xfrm`.
    """
    hook = folder / f"kernel-of-{machine.name}"
    hook.mkdir()
    (hook / "sitecustomize.py").write_text(_HOOK.format(names=names))
    machine.environment["PYTHONPATH"] = str(hook)
