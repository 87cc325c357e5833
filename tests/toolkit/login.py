"""Makes machines of the lab ready for a person: a home folder, the command weavemesh, names, and ssh."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from tests.toolkit.lab import BIN, PROJECT, Machine, running, wait_until
from tests.toolkit.skips import require

HOME: Final = "/run/root"

# Root gets another home folder, so that no command sees the files and keys of the real one.
_INSTALL = f"""
mount -t tmpfs wm /usr/local/sbin
ln -s "$1/weavemesh" /usr/local/sbin/
mkdir -m 700 {HOME}
sed -i '/^root:/c root:x:0:0::{HOME}:/bin/bash' /etc/passwd
ln -s "$2/deploy" {HOME}/
printf '127.0.0.1 localhost\\n%s\\n' "$3" >/etc/hosts
rm -f /etc/resolv.conf; echo "nameserver $4" >/etc/resolv.conf
"""
_KEY = f"""
mkdir -p {HOME}/.ssh
[ -f {HOME}/.ssh/id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -f {HOME}/.ssh/id_ed25519
cat {HOME}/.ssh/id_ed25519.pub
"""


def install(addresses: Mapping[Machine, str], *, resolver: str = "127.0.0.1") -> dict[str, Machine]:
    """Give these machines the command weavemesh, and the names of each other."""
    names = "\n".join(f"{address} {machine.name}" for machine, address in addresses.items())
    for machine in addresses:
        machine.run("sh", "-ec", _INSTALL, "sh", str(BIN), str(PROJECT), names, resolver)
    return {machine.name: machine for machine in addresses}


@contextmanager
def ssh_server(server: Machine, *, client: Machine) -> Iterator[None]:
    """Root of the client can log in. The server is Dropbear, because its package starts no service."""
    require("dropbear", "ssh", "/usr/lib/sftp-server")
    server.run("dropbearkey", "-t", "ed25519", "-f", "/run/host-key")
    with running(server.start("dropbear", "-F", "-s", "-r", "/run/host-key")):
        admit(server, client=client)
        yield


def admit(server: Machine, *, client: Machine, name: str = "") -> None:
    """Let a client log in to a running `ssh_server` by this name or address, by default by the name of its machine."""
    key = client.run("sh", "-ec", _KEY).stdout
    server.run("sh", "-ec", f"umask 077; mkdir -p {HOME}/.ssh; cat >>{HOME}/.ssh/authorized_keys", stdin=key)
    scan = ("ssh-keyscan", "-t", "ed25519", name or server.name)
    known = wait_until(lambda: client.run(*scan, check=False).stdout, what="the ssh server")
    client.run("tee", "-a", f"{HOME}/.ssh/known_hosts", stdin=known)
