"""Installs and removes the systemd files that load the guard when a Kubernetes node boots. All functions block.

They run in a container, which has the node's /etc at another path, and cannot talk to systemd. The files take effect at
the next boot. They have other names than those of a plain host, so that neither installation changes the other's.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from weavemesh.agent import unit_files
from weavemesh.base.errors import UserError
from weavemesh.containers.cni.installation import install_file
from weavemesh.mesh.guard import loader_file
from weavemesh.mesh.guard.node_check import UNIT, Report

ETC: Final = Path("/host/etc")
_UNITS: Final = "systemd/system"
_TEMPLATES: Final = {
    "weavemesh-node-guard-shutdown.service": "weavemesh-guard-shutdown.service",
    "nftables.service.d/weavemesh-node-guard.conf": "weavemesh-guard.conf",
    UNIT: UNIT,
}
"""The template for each path below the directory of units."""
_LINK: Final = f"multi-user.target.wants/{UNIT}"
_PLAIN_PATH: Final = re.compile(r"/[\w/.,:+=@-]*", re.ASCII)
"""Matches a path that neither systemd nor a shell would interpret."""
_CONFIGURATIONS: Final = (
    *("kubernetes/kubelet.conf", "rancher/*/*.yaml", "rancher/*/config.yaml.d/*", "default/rke2-*"),
    *("containerd/config.toml", "containerd/certs.d/*/hosts.toml", "k0s/containerd.d/*.toml"),
    *("containers/registries.conf", "containers/registries.conf.d/*"),
    *(f"{_UNITS}/k3s*.env", f"{_UNITS}/containerd.service.d/*", f"{_UNITS}/crio.service.d/*"),
)
"""The files below /etc that name the node's API server, registries and proxies."""
_SERVER: Final = re.compile(
    r"""(http://|https://|location *= *")(?:[^\s/@"']*@)?(\[[\w:.]+\]|[\w.-]+)(?::(\d{1,5}))?"""
)
_LOOPBACK: Final = ("localhost", "127.0.0.1", "[::1]")


class NodePaths(Struct, frozen=True, kw_only=True):
    """Directories as the node sees them."""

    bin_dir: str
    conf_dir: str
    state_dir: str


def install(paths: NodePaths, *, bin_dir: Path, etc: Path = ETC) -> Report:
    """Install the loader in `bin_dir`, and enable the unit. A failure is part of the report."""
    # A node can have systemd's files without running it. If it does not, the unit is harmless.
    units, failure = etc / _UNITS, ""
    was_installed = (units / UNIT).exists()
    try:
        _install(paths, bin_dir=bin_dir, units=units)
    except UserError as error:
        failure = error.sentence
    except OSError as error:
        failure = f"cannot write /etc/{_UNITS} or {paths.bin_dir}: {error.strerror}"
    ports = tuple(sorted(set(_configured_ports(etc))))
    return Report(has_systemd=_runs_systemd(), was_installed=was_installed, failure=failure, ports=ports)


def _install(paths: NodePaths, *, bin_dir: Path, units: Path) -> None:
    if not units.is_dir():
        raise UserError(f"/etc/{_UNITS} is missing, or is a link", remedy="")
    if (units / UNIT).is_symlink():
        raise UserError(f"{UNIT} is masked", remedy="")
    if (loader := loader_file.find()) is None:
        raise UserError(f"the image lacks {loader_file.NAME}", remedy="")
    for path in (paths.bin_dir, paths.conf_dir, paths.state_dir):
        if not _PLAIN_PATH.fullmatch(path):
            raise UserError(f"the path {path!r} has characters that a unit would interpret", remedy="")
    install_file(bin_dir / loader_file.NAME, loader.read_bytes(), mode=0o755)
    for name, template in _TEMPLATES.items():
        (units / name).parent.mkdir(exist_ok=True)
        install_file(units / name, _render(template, paths).encode(), mode=0o644)
    link = units / _LINK
    if not link.is_symlink():
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(f"../{UNIT}")


def _render(template: str, paths: NodePaths) -> str:
    replacements = {
        unit_files.BIN: paths.bin_dir,
        "/etc/cni/net.d": paths.conf_dir,
        "EnvironmentFile=-/etc/weavemesh/options": f"Environment=WEAVEMESH_STATE_DIR={paths.state_dir}",
        "weavemesh-guard.service": UNIT,
    }
    pattern = "|".join(map(re.escape, replacements))
    return re.sub(pattern, lambda match: replacements[match[0]], unit_files.template(template))


def _runs_systemd() -> bool:
    """The pod shares the node's network namespace, which lists the sockets of all its processes."""
    return b" /run/systemd/private\n" in Path("/proc/net/unix").read_bytes()


def _configured_ports(etc: Path) -> Iterator[int]:
    """Yield the ports of the servers that the kubelet and the container runtime are configured to use."""
    for path in (path for pattern in _CONFIGURATIONS for path in etc.glob(pattern) if path.is_file()):
        with suppress(OSError):
            text = re.sub(r"(?m)(^|\s)#.*", "", path.read_text(errors="replace"))
            # containerd names a directory after each registry.
            text += f" https://{path.parent.name}" if path.name == "hosts.toml" else ""
            for scheme, host, port in _SERVER.findall(text):
                number = int(port or (80 if scheme == "http://" else 443))
                if host not in _LOOPBACK and 0 < number < 2**16:
                    yield number


def remove_loader(bin_dir: Path) -> list[str]:
    """Remove the loader, without which the systemd files do nothing. Return messages that say what was done."""
    return _remove(bin_dir / loader_file.NAME)


def remove_units(etc: Path = ETC) -> list[str]:
    """Remove the systemd files, and return messages that say what was done."""
    messages = [message for name in (_LINK, *_TEMPLATES) for message in _remove(etc / _UNITS / name)]
    with suppress(OSError):
        (etc / _UNITS / "nftables.service.d").rmdir()
    return messages


def _remove(path: Path) -> list[str]:
    if not (path.is_symlink() or path.exists()):
        return []
    try:
        path.unlink()
    except OSError as error:
        return [f"cannot remove {path}: {error.strerror}"]
    return [f"removed {path}"]
