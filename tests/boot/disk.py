"""The disk of a virtual machine: Debian 12 with its own kernel, a package of weavemesh, and the sender."""

import hashlib
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.platforms.debian import bootstrap
from tests.toolkit.cache import locked_cache

HERE = Path(__file__).parent
_PACKAGES = (
    *("linux-image-cloud-amd64", "zstd", "systemd-sysv", "udev", "dbus", "openssh-server"),
    *("nftables", "iproute2", "iputils-ping", "python3"),
)


def make_disk(folder: Path, *, package: Path) -> None:
    """Create `disk`, the kernel `vmlinuz`, its `initrd.img`, and root's ssh `key` in the directory. Needs root."""
    root = _debian()
    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(root / name, folder)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key"], check=True)
    compiler = ("musl-gcc", "-static", "-std=gnu11", "-Wall", "-Wextra", "-Werror", "-Os")
    subprocess.run([*compiler, "-o", folder / "wm-sender", HERE / "sender.c"], check=True)
    subprocess.run(["unshare", "--mount", "--net", "sh", HERE / "disk.sh", root, package], cwd=folder, check=True)


def _debian() -> Path:
    """Return the files of a fresh Debian. They are installed once for each list of packages."""
    with locked_cache("boot") as cache:
        root = cache / f"boot-{hashlib.sha256(' '.join(_PACKAGES).encode()).hexdigest()[:12]}"
        if not root.exists():
            with TemporaryDirectory(prefix="wm", dir=cache) as work:
                bootstrap(12, Path(work, "root"), packages=_PACKAGES)
                Path(work, "root").rename(root)
        return root
