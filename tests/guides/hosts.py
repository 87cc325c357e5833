"""Gives machines of the lab what the guides assume: the command weavemesh, names, ssh, and Docker with images."""

import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest

from tests.guides.terminal import HOME
from tests.toolkit.agent import SECRET_FILE, wait_until_well
from tests.toolkit.docker import Docker, dockerd, missing_programs
from tests.toolkit.lab import BIN, PROJECT, Machine, running, wait_until

Hosts = Mapping[str, Machine]
"""By the name in their prompt."""

PAGE_OF_NGINX = "hello from the pod"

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
_IMAGES = {"nginx": "trap exit TERM; httpd -f -h /www & wait", "alpine": "sh"}
"""Their commands. Both are busybox."""


def require(*programs: str) -> None:
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"needs the program {program}: see CONTRIBUTING.md")


def install(addresses: Mapping[Machine, str], *, resolver: str = "127.0.0.1") -> Hosts:
    """Give these machines the command weavemesh, and the names of each other."""
    names = "\n".join(f"{address} {machine.name}" for machine, address in addresses.items())
    for machine in addresses:
        machine.run("sh", "-ec", _INSTALL, "sh", str(BIN), str(PROJECT), names, resolver)
    return {machine.name: machine for machine in addresses}


def share_secret(first: Machine, *others: Machine) -> None:
    first.weavemesh("secret", "--write")
    for machine in others:
        machine.write_file(SECRET_FILE, first.run("cat", SECRET_FILE).stdout)


def connect(first: Machine, *others: Machine) -> None:
    """Make a mesh of these hosts."""
    share_secret(first, *others)
    first.weavemesh("up")
    for machine in others:
        machine.weavemesh("up", first.name)
    wait_until_well(first, *others)


def wait_for_name(machine: Machine, name: str) -> None:
    """Wait until this host has heard of a container."""
    wait_until(lambda: f"\n{name} " in machine.weavemesh("ps", "--all").stdout, what=f"{name} on {machine.name}")


@contextmanager
def ssh_server(server: Machine, *, client: Machine) -> Iterator[None]:
    """Root of the client can log in. The server is Dropbear, because its package starts no service."""
    require("dropbear", "ssh", "/usr/lib/sftp-server")
    client.run("sh", "-ec", f"mkdir -p {HOME}/.ssh; ssh-keygen -q -t ed25519 -N '' -f {HOME}/.ssh/id_ed25519")
    server.write_file(f"{HOME}/.ssh/authorized_keys", client.run("cat", f"{HOME}/.ssh/id_ed25519.pub").stdout)
    server.run("dropbearkey", "-t", "ed25519", "-f", "/run/host-key")
    with running(server.start("dropbear", "-F", "-s", "-r", "/run/host-key")):
        scan = ("ssh-keyscan", "-t", "ed25519", server.name)
        known = wait_until(lambda: client.run(*scan, check=False).stdout, what="the ssh server")
        client.write_file(f"{HOME}/.ssh/known_hosts", known)
        yield


@contextmanager
def docker_with_images(machine: Machine) -> Iterator[Docker]:
    if reason := missing_programs():
        pytest.skip(reason)
    with dockerd(machine) as docker:
        for name, command in _IMAGES.items():
            docker("import", "-c", f"CMD {command}", "/run/image.tar", name)
        yield docker
