"""Fresh Debian hosts: machines of the lab that boot a root of their own, with nothing but systemd and sshd.

Their network ends in the lab. Only commands that install something use the network of the real host.
"""

import inspect
import os
import re
import shutil
import ssl
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import date
from functools import partial
from pathlib import Path
from typing import Literal

from tests.toolkit.cache import built_once, source_files
from tests.toolkit.lab import PROJECT, Lab, LabError, Machine, wait_until
from tests.toolkit.pages import Block, Clipboard, blocks
from tests.toolkit.systemd import control_group

RELEASES = {12: "bookworm", 13: "trixie"}
ADDRESSES = {"host1": "192.0.2.1", "host2": "192.0.2.2", "host3": "192.0.2.3"}
COPY = "/root/weavemesh"
"""Each host has a copy of the repository here, and runs commands in it."""

_COMMAND_S = 900
_AUTHORITIES = "/etc/wm-authorities.pem"
"""Those that the real host trusts, because a proxy on the way to the packages may have its own."""
_VARIABLES = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME": "/root",
    "DEBIAN_FRONTEND": "noninteractive",
    **dict.fromkeys(
        (
            "PIP_CERT",
            "SSL_CERT_FILE",
        ),
        _AUTHORITIES,
    ),
}
_PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "PIP_INDEX_URL")
_APT_SETTINGS = ("Acquire::http", "Acquire::https", "Acquire::Check-Valid-Until", "Acquire::Check-Date")

_PREPARE = r"""
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/root/.ssh/known_hosts
for unit in apt-daily.timer apt-daily-upgrade.timer getty.target; do ln -s /dev/null /etc/systemd/system/$unit; done
"""
_BOOT = r"""
set -e
base=$1 folder=$2 cgroup=$3 place=$4
ip link set lo up
echo 0 >"$cgroup/cgroup.procs"
if [ "$place" = memory ]; then mount -t tmpfs wm "$folder"; fi
mkdir -p "$folder/upper" "$folder/work" "$folder/root"
mount -t overlay wm -o "lowerdir=$base,upperdir=$folder/upper,workdir=$folder/work" "$folder/root"
cd "$folder/root"
echo "$0" >etc/hostname
# systemd must not change the settings or the devices of the real host.
mount -t proc wm proc
mount --bind proc/sys proc/sys; mount --bind proc/sys/net proc/sys/net; mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro wm sys
mount -t tmpfs -o mode=755 wm dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/net dev/pts; cp -a /dev/net/tun dev/net
mount -t devpts -o newinstance,ptmxmode=666 wm dev/pts; ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 wm run
# Container engines cannot keep their overlays in an overlay.
for engine in $(cat etc/wm-engines 2>/dev/null); do
    mkdir -p "$folder/$engine" var/lib/$engine; mount --bind "$folder/$engine" var/lib/$engine
done
pivot_root . mnt; umount -l /mnt
# systemd does this at boot, unless it is in a container.
if [ -e /etc/wm-engines ]; then mount --make-rshared /; fi
exec unshare --cgroup setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio,-audit_control,-audit_read sh -ec '
    mount -t cgroup2 wm /sys/fs/cgroup
    mkdir /run/wm-private; : >/run/wm-private/ready
    exec env -i container=wm /lib/systemd/systemd'
"""


@dataclass(frozen=True)
class Host:
    """A booted root."""

    machine: Machine

    def __call__(self, script: str, *, online: bool = False, status: int = 0) -> str:
        """What these commands print. LabError if they end with another status.

        With `online`, they have the network of the real host, and must not start an agent outside a lab.
        """
        proxies = {name: os.environ[name] for name in _PROXY_VARIABLES if name in os.environ}
        namespaces = ("-m", "-u", "-i", "-p", *(() if online else ("-n",)))
        enter = (shutil.which("nsenter") or "nsenter", "-t", str(self.machine.init_pid), *namespaces)
        done = subprocess.run(
            (*enter, "sh", "-ec", f"cd {COPY}\n{script}"),
            env=_VARIABLES | (proxies if online else {}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_COMMAND_S,
            check=False,
        )
        if done.returncode != status:
            raise LabError(f"{self.machine.name}: {script} → {done.returncode}\n{done.stdout}")
        return done.stdout

    def wait_for(self, text: str, script: str) -> None:
        """Repeat these commands until they print this text."""
        wait_until(lambda: text in self(f"{script} || :"), what=f"{text!r} from {script}", seconds=300)

    def path(self, path: str) -> Path:
        """Where this process finds a file of the host."""
        return Path(f"/proc/{self.machine.init_pid}/root{path}")


@dataclass(frozen=True)
class Hosts:
    """Two or three hosts on one switch. They know each other's names, and root can log in with ssh."""

    host1: Host
    host2: Host
    host3: Host | None = None

    def __iter__(self) -> Iterator[Host]:
        return filter(None, (self.host1, self.host2, self.host3))

    def install(self, script: str) -> None:
        """Run these commands on all hosts at once, with the network of the real host."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host(script, online=True), self))

    def follow(self, page: str, heading: str) -> None:
        """Run the commands under a heading, each on the host of its prompt. They must print what the page shows."""
        self.follow_blocks(blocks(page, heading))

    def follow_blocks(self, chosen: Sequence[Block]) -> None:
        clipboard = Clipboard()
        for block in chosen:
            for command in block.commands():
                assert command.host is not None
                printed = getattr(self, command.host)(clipboard.paste(command.line))
                clipboard.copy(printed)
                assert command.shows(printed), f"{command.line}\n{printed}\nbut the page shows:\n{command.output}"


def copy_project(folder: Path) -> Path:
    """Copy the project's files as they are now, without what was built. The copy is a git repository.

    Its commit has a fixed date, so copies of the same files have the same version.
    """
    for name in source_files(PROJECT):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(PROJECT / name, folder / name)
    commit = "git init -q && git add -A && git -c user.name=wm -c user.email=wm@localhost commit -qm copy"
    dates = dict.fromkeys(("GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"), "2025-01-01T00:00:00Z")
    subprocess.run(["sh", "-c", commit], cwd=folder, env=os.environ | dates, check=True)
    return folder


def _apt_settings() -> list[str]:
    return subprocess.check_output(["apt-config", "dump", "--no-empty", *_APT_SETTINGS], text=True).splitlines()


def bootstrap(release: int, folder: Path, *, packages: Sequence[str]) -> None:
    """Install a minimal Debian with these packages."""
    options = [f"--aptopt={line}" for line in _apt_settings()]
    selection = ("--variant=minbase", f"--include={','.join(packages)}")
    subprocess.run(["mmdebstrap", "--quiet", *selection, *options, RELEASES[release], folder], check=True)


def make_root(release: int, folder: Path, *, project: Path, more: Sequence[str] = ()) -> Path:
    """Install the smallest Debian that has systemd, sshd and `more`. Unlike a real host, it lacks `ip` and `ping`."""
    packages = ("systemd-sysv", "openssh-server", *more)
    # The week stands for the versions of Debian's packages.
    inputs = packages, inspect.getsource(bootstrap), _apt_settings(), date.today().strftime("%G-%V")
    name = f"debian-{release}{'-more' if more else ''}"
    minimal = built_once(name, partial(bootstrap, release, packages=packages), inputs=inputs)
    subprocess.run(["cp", "-aT", minimal, folder], check=True)
    subprocess.run(["chroot", folder, "sh", "-ec", _PREPARE], check=True)
    names = "".join(f"{address} {name}\n" for name, address in ADDRESSES.items())
    (folder / "etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
    authorities = ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"
    shutil.copyfile(authorities, f"{folder}{_AUTHORITIES}")
    shutil.copytree(project, f"{folder}{COPY}")
    return folder


def prepare_engines(root: Path) -> None:
    """Let Docker and Podman run on the hosts of this root, and keep their containers on the hosts' disks."""
    (root / "etc/wm-engines").write_text("docker containers\n")
    # The control group of a host may have no controllers.
    (root / "etc/containers/containers.conf").write_text("[containers]\npids_limit = 0\n")
    (root / "etc/resolv.conf").write_text("nameserver 198.51.100.1\n")


def shut_down(hosts: Hosts) -> None:
    """Stop all services in their order, as `reboot` does, and wait until systemd has ended."""
    for host in hosts:
        host("systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff")
    wait_until(lambda: not any(host.path("/etc").exists() for host in hosts), what="the shutdown", seconds=600)


@contextmanager
def boot(root: Path, *, place: Literal["memory", "disk"] = "memory") -> Iterator[Hosts]:
    """Two hosts with this root. Their changes are kept in this place, and end with them."""
    with disks(root, count=2) as folders, power_on(root, folders, place=place) as hosts:
        yield hosts


@contextmanager
def disks(root: Path, *, count: int) -> Iterator[list[str]]:
    """A directory for the changes of each host."""
    with ExitStack() as stack:
        yield [stack.enter_context(tempfile.TemporaryDirectory(prefix="wm", dir=root.parent)) for _ in range(count)]


@contextmanager
def power_on(root: Path, folders: Sequence[str], *, place: Literal["memory", "disk"] = "disk") -> Iterator[Hosts]:
    """A host for each of the `disks`. At the end they lose power, and only their disks stay."""
    with ExitStack() as stack:
        cgroups = [stack.enter_context(control_group()) for _ in folders]
        lab = stack.enter_context(Lab())
        machines = [
            lab.machine(name, folders=_BOOT, arguments=(str(root), folder, str(cgroup), place))
            for name, folder, cgroup in zip(ADDRESSES, folders, cgroups, strict=False)
        ]
        lab.switch(machines)
        hosts = Hosts(*map(Host, machines))
        wait_until(lambda: all("running" in host("systemctl is-system-running || :") for host in hosts), what="boot")
        yield hosts


def leftovers(host: Host) -> list[str]:
    """Files, units, interfaces, routes, tables and processes of weavemesh. apt's caches do not count."""
    others = " ".join(f"! -path '{folder}/*'" for folder in ("/run/systemd", "/root", "/var/lib/apt", "/var/cache/apt"))
    files = host(f"find / /run -xdev -name '*weavemesh*' {others}")
    processes = host("cat /proc/[0-9]*/comm 2>/dev/null || :")
    units = host("systemctl list-units --all --no-legend")
    # With the programs of the real host, because this one may lack them.
    listing = "ip -o link; ip route show table all; ip -6 route show table all; nft list tables"
    network = host.machine.call(lambda: subprocess.check_output(["sh", "-ec", listing], text=True))
    lines = (files + units + network + processes).splitlines()
    return [line for line in lines if re.search(r"weavemesh|wireguard|\bwm|proto 87", line)]
