"""The versions of wireguard-go that users have. WM_TEST_WIREGUARD_GO selects one for all tests.

- `old`, from Debian 12, handles one packet at a time.
- `current`, from Debian 13, uses segmentation offload on its TUN device, and sends and receives UDP in batches.
- `image` is the current one with the fixes of deploy/image/wireguard-go.patch. `make image` builds it.
"""

import ctypes
import gzip
import json
import os
import re
import socket
import tarfile
from contextlib import suppress
from pathlib import Path

from tests.toolkit.cache import locked_cache
from tests.toolkit.debian_packages import unpacked
from tests.toolkit.lab import PROJECT, children_of

SUITES = {"old": "bookworm", "current": "trixie"}
SELECTED = os.environ.get("WM_TEST_WIREGUARD_GO")
_PROGRAM = "usr/bin/wireguard-go"
_SO_RCVBUFFORCE = 33
_SYS_PIDFD_OPEN, _SYS_PIDFD_GETFD = 434, 438
"""Many builds of Python lack `os.pidfd_open`."""


def environment_for(version):
    """Return the variables with which an agent uses this version, even if the kernel has WireGuard."""
    directory = _root(version) / "usr/bin"
    return {"PATH": f"{directory}:{os.environ['PATH']}", "WEAVEMESH_DATAPATH": "userspace"}


def package_version(version):
    """Return a number such as 0.0.20231211. The program's own `--version` names an earlier release."""
    changelog = _root(version) / "usr/share/doc/wireguard-go/changelog.Debian.gz"
    return re.search(r"[\d.]+", gzip.decompress(changelog.read_bytes()).decode())[0]


def select_for_tests():
    """Make this process and its children use the version that the environment asks for, if it names one."""
    if SELECTED:
        os.environ.update(environment_for(SELECTED))


def enlarge_queues(machine):
    """Make a stall of the machine's wireguard-go delay packets instead of dropping them.

    The default socket buffer of the old version holds about 300 packets, and its TUN device 500. At 1,000 pings a
    second, they overflow if the process gets no CPU for half a second, which happens on a busy machine.
    """
    for pid in children_of(machine.init_pid):
        with suppress(FileNotFoundError, ProcessLookupError):
            if Path(f"/proc/{pid}/comm").read_text() == "wireguard-go\n":
                machine.ip("link", "set", "wm0", "txqueuelen", "30000")
                _enlarge_socket_buffers(pid)


def _enlarge_socket_buffers(pid):
    syscall = ctypes.CDLL(None).syscall
    with open(syscall(_SYS_PIDFD_OPEN, pid, 0)) as process:
        for path in Path(f"/proc/{pid}/fd").iterdir():
            if not path.is_socket():
                continue
            # This fails for a connection to the control socket that has just ended.
            if (copy := syscall(_SYS_PIDFD_GETFD, process.fileno(), int(path.name), 0)) >= 0:
                with socket.socket(fileno=copy) as shared:
                    shared.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 25)


def _root(version):
    return _from_image() if version == "image" else unpacked("wireguard-go", SUITES[version])


def _from_image():
    """Unpack the program from the image that `make image` has built last, and return the root directory."""
    line = (PROJECT / "dist/image-digests.txt").read_text().splitlines()[-1]
    file_name, _, image_id = line.split()
    root = PROJECT / "build/wireguard-go" / image_id.removeprefix("sha256:")
    with locked_cache("wireguard-go-image"):
        if not (root / _PROGRAM).exists():
            with tarfile.open(PROJECT / "dist" / file_name) as archive:
                (manifest,) = json.load(archive.extractfile("manifest.json"))
                with tarfile.open(fileobj=archive.extractfile(manifest["Layers"][0])) as layer:
                    layer.extract(_PROGRAM, root, filter="data")
    return root
