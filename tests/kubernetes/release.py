"""The image, the manifest and the chart of a release, from the history of this repository."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.kubernetes.folder import PROJECT, images_folder

CHART = "deploy/kubernetes/chart/weavemesh"
_REPOSITORY = "wm.test/weavemesh"
"""The image in dist/ may also have the release's own name."""


def released_image(version: str) -> Path:
    """The archive of the image. The first call takes some minutes."""
    folder = images_folder() / f"release-{_commit(version)}"
    with (images_folder() / "release-lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            with TemporaryDirectory(dir=images_folder(), prefix="new-") as source:
                _unpack(version, source)
                architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
                variables = {**os.environ, "IMAGE": _REPOSITORY, "WEAVEMESH_BUILD_VERSION": version}
                build = ["sh", "deploy/image/build.sh", "built", architecture]
                subprocess.run(build, cwd=source, env=variables, check=True)
                Path(source, "built").rename(folder)
    (archive,) = folder.glob("*.tar")
    return archive


def released_manifest(version: str, *options: str) -> str:
    """The output of the release's `weavemesh manifest` with these options, and with the name of that image."""
    with TemporaryDirectory(prefix="wm-release-") as source:
        _unpack(version, source, "weavemesh", "gossip", "ipam_crdt", "deploy")
        command = [sys.executable, "-m", "weavemesh", "manifest", f"--image={_REPOSITORY}:{version}", *options]
        return subprocess.check_output(command, cwd=source, env={**os.environ, "PYTHONPATH": source}, text=True)


def released_chart(version: str, folder: Path) -> Path:
    """Unpack the release's Helm chart in the folder, and return its directory."""
    _unpack(version, folder, CHART)
    return folder / CHART


def _unpack(version: str, folder: str | Path, *paths: str) -> None:
    subprocess.run(["tar", "-x", "-C", folder], input=_git("archive", _commit(version), *paths), check=True)


def _commit(version: str) -> str:
    return (PROJECT / "tests" / "released" / version / "commit").read_text().strip()


def _git(*arguments: str) -> bytes:
    return subprocess.check_output(["git", "-C", PROJECT, *arguments])
