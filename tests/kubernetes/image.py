"""Builds the images of a cluster, and imports them once for all nodes.

An import takes a second or more for each image, because containerd unpacks it. So the images are imported only once,
into a store in the cache. Each node gets a copy of this store. containerd never changes files of images in place, so
the copies share them by hard links. Only the databases are really copied.
"""

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.kubernetes.folder import HERE, PROJECT, images_folder
from tests.kubernetes.suite_build import suite_program
from tests.toolkit.containerimage import BUSYBOX, build_layer, pack
from tests.toolkit.lab import wait_until

PAUSE = "wm.test/pause:1"
BOX = "wm.test/box:1"
"""busybox with all its applets, and pages for its web server in /www."""
AGNHOST = "k8s.gcr.io/e2e-test-images/agnhost:2.21"
"""The image that Kubernetes uses to test networks, with busybox added. Its own tests expect this name."""
NAMESPACE = "k8s.io"
"""The namespace in which containerd keeps the images of the kubelet."""
_STORES_MAX = 6
_FOLDERS = ("bin", "dev", "etc", "proc", "sys", "tmp", "run", "uploads")
_CLIENT_PAGE = b"""#!/bin/sh
address=$(echo "$REMOTE_ADDR" | tr -d '[]')
printf 'Content-Type: text/plain\\r\\n\\r\\n%s' "${address#::ffff:}"
"""
_CRASHING = "wget"
"""This applet crashes in a static busybox, because it needs a shared library."""
_CONFIG = """
version = 2
root = "{store}"
state = "{work}/state"
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[grpc]
  address = "{work}/socket"
"""


class ImageMissing(Exception):
    """An image is missing or cannot be imported. The text says which one and what to do."""


def project_image() -> Path:
    """The newest image that `make image` has built."""
    found = sorted((PROJECT / "dist").glob("weavemesh-image-*.tar"), key=lambda path: path.stat().st_mtime)
    if not found:
        raise ImageMissing("there is no dist/weavemesh-image-*.tar: run `make image`")
    return found[-1]


def name_of(archive: Path) -> str:
    """The name of the image in an archive."""
    with tarfile.open(archive) as tar:
        names = tar.getnames()
        if "index.json" in names:
            found = json.loads(_member(tar, "index.json"))["manifests"][0]
            return str(found["annotations"].get("io.containerd.image.name") or found["annotations"][_REFERENCE])
        (found,) = json.loads(_member(tar, "manifest.json"))
        return str(found["RepoTags"][0])


def store_with(archives: Sequence[Path]) -> Path:
    """A store of containerd with these images and those of the tests, from the cache or newly created."""
    content = [_build_pause(), _build_box()]
    digest = hashlib.sha256(b"".join(hashlib.sha256(one).digest() for one in content))
    for archive in archives:
        with archive.open("rb") as stream:
            digest.update(hashlib.file_digest(stream, "sha256").digest())
    store = images_folder() / f"store-{digest.hexdigest()[:16]}"
    with (images_folder() / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another cluster may create the same store
        if not store.exists():
            _make_store(store, content, archives)
        os.utime(store)
        for old in sorted(images_folder().glob("store-*"), key=lambda path: path.stat().st_mtime)[:-_STORES_MAX]:
            shutil.rmtree(old)
    return store


def _make_store(store: Path, content: Sequence[bytes], archives: Sequence[Path]) -> None:
    with tempfile.TemporaryDirectory(dir=images_folder(), prefix="new-") as folder:
        own = []
        for number, one in enumerate(content):
            own.append(Path(folder) / f"{number}.tar")
            own[-1].write_bytes(one)
        _import(Path(folder), [*own, *archives])
        (Path(folder) / "store").rename(store)


def copy_store(store: Path, place: Path) -> None:
    """Copy a store for a node: the databases as files, everything else as hard links."""
    subprocess.run(["cp", "-al", f"{store}/.", place], check=True)
    for database in place.rglob("*.db"):
        new = database.with_suffix(".new")
        shutil.copy2(database, new)
        new.replace(database)


def _import(folder: Path, archives: Sequence[Path]) -> None:
    (folder / "config.toml").write_text(_CONFIG.format(store=folder / "store", work=folder))
    with _containerd(folder):
        for archive in archives:
            command = ["ctr", "-a", str(folder / "socket"), "-n", NAMESPACE, "images", "import", str(archive)]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise ImageMissing(f"containerd does not take {archive}: {done.stderr.strip()}")


@contextmanager
def _containerd(folder: Path) -> Iterator[None]:
    """Run containerd with its own mount namespace, because it mounts file systems when it unpacks images."""
    command = ["unshare", "--mount", "containerd", "--config", str(folder / "config.toml")]
    with (folder / "log").open("w") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        wait_until(lambda: (folder / "socket").exists(), seconds=20, what="containerd")
        yield
    finally:
        process.terminate()
        process.wait(timeout=20)


def _build_pause() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder) / "pause"
        subprocess.run(["gcc", "-static", "-Os", "-s", "-o", program, HERE / "pause.c"], check=True)
        layer = build_layer({"pause": program.read_bytes()}, links={}, folders=("tmp",))
    return pack(PAUSE, layer, {"Entrypoint": ["/pause"]})


def _build_box() -> bytes:
    layer = build_layer(
        {**_box_files(), "www/cgi-bin/client": _CLIENT_PAGE},
        links={**_applets(), "www/hostname": "/etc/hostname"},
        folders=(*_FOLDERS, "www", "www/cgi-bin"),
    )
    return pack(BOX, layer, _box_config(["/bin/sh"]))


def write_agnhost_image(archive: Path) -> Path:
    """Write the image that Kubernetes' own tests run, and return its path."""
    files = {"agnhost": suite_program("agnhost").read_bytes(), **_box_files()}
    layer = build_layer(files, links=_applets(), folders=_FOLDERS)
    archive.write_bytes(pack(AGNHOST, layer, {**_box_config(["pause"]), "Entrypoint": ["/agnhost"]}))
    return archive


def _box_files() -> dict[str, bytes]:
    return {
        "bin/busybox": BUSYBOX.read_bytes(),
        "etc/passwd": b"root:x:0:0:root:/:/bin/sh\n",
        "etc/group": b"root:x:0:\n",
    }


def _applets() -> dict[str, str]:
    listed = subprocess.run([BUSYBOX, "--list"], capture_output=True, text=True, check=True).stdout.split()
    return {f"bin/{applet}": "busybox" for applet in listed if applet not in ("busybox", _CRASHING)}


def _box_config(command: list[str]) -> dict[str, object]:
    return {"Cmd": command, "Env": ["PATH=/bin:/sbin:/usr/bin"]}


def _member(tar: tarfile.TarFile, name: str) -> bytes:
    stream = tar.extractfile(name)
    assert stream is not None, f"{name} is not a file"
    return stream.read()


_REFERENCE = "org.opencontainers.image.ref.name"
