"""Builds the images that kubeadm would pull, from the programs of conda-forge and Debian."""

import fcntl
import hashlib
import re
import shutil
import subprocess
import sysconfig
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path

from tests.kubernetes.folder import images_folder
from tests.kubernetes.programs import program, version_of
from tests.toolkit.containerimage import build_layer, pack

REPOSITORY = "wm.test"
_PROXY_TOOLS = ("/usr/sbin/nft", "/usr/sbin/conntrack", "/usr/sbin/xtables-nft-multi")
_IPTABLES = [f"{family}{verb}" for family in ("iptables", "ip6tables") for verb in ("", "-save", "-restore")]


@cache
def tags() -> dict[str, str]:
    """The tag of each image, by the name of its program."""
    kubernetes = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
    return {
        **dict.fromkeys(kubernetes, f"v{version_of('kubernetes-server')}"),
        "etcd": version_of("etcd"),
        "coredns": f"v{version_of('coredns')}",
    }


def kubeadm_images() -> list[Path]:
    """Return the archives of the images. They are built again when a version or this file changes."""
    digest = hashlib.sha256(Path(__file__).read_bytes() + repr(tags()).encode()).hexdigest()[:16]
    folder = images_folder() / f"kubeadm-{digest}"
    with (images_folder() / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            for old in images_folder().glob("kubeadm-*"):
                shutil.rmtree(old)
            new = images_folder() / "kubeadm-new"
            new.mkdir()
            for name, archive in _build():
                (new / f"{name}.tar").write_bytes(archive)
            new.rename(folder)
    return sorted(folder.iterdir())


def _build() -> Iterator[tuple[str, bytes]]:
    # The programs of Kubernetes need the dynamic loader, although ldd calls them static.
    loader = [path for path in libraries_of(_PROXY_TOOLS) if "/ld-linux" in path]
    extensions = Path("/usr/lib", sysconfig.get_config_var("MULTIARCH"), "xtables").glob("*.so")
    tools = [*_PROXY_TOOLS, *map(str, extensions)]
    for name in tags():
        if name == "kube-proxy":
            links = {f"usr/sbin/{link}": "xtables-nft-multi" for link in _IPTABLES}
            yield name, _image(name, [*tools, *libraries_of(tools), "/etc/protocols"], links=links)
        else:
            yield name, _image(name, loader, links={})


def _image(name: str, paths: Iterable[str], *, links: Mapping[str, str]) -> bytes:
    files = {path.removeprefix("/"): Path(path).read_bytes() for path in paths}
    files[f"usr/local/bin/{name}"] = Path(program(name)).read_bytes()
    layer = build_layer(files, links=links, folders=("etc", "run", "tmp"))
    config = {"Entrypoint": [f"/usr/local/bin/{name}"], "Env": ["PATH=/usr/local/bin:/usr/sbin"]}
    return pack(f"{REPOSITORY}/{name}:{tags()[name]}", layer, config)


def libraries_of(programs: Iterable[str]) -> list[str]:
    """The shared libraries that these programs load."""
    listed = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=True).stdout
    return sorted(set(re.findall(r"(/\S+) \(0x", listed)))
