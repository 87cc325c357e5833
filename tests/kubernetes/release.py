"""Builds the image of a release from the history of this repository, once."""

import fcntl
import os
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.kubernetes.folder import PROJECT, images_folder

_REPOSITORY = "wm.test/weavemesh"
"""The image in dist/ may also have the release's own name."""


def released_image(version: str) -> Path:
    """The archive of the image. The first call takes some minutes."""
    folder = images_folder() / f"release-{_commit(version)}"
    with (images_folder() / "release-lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            with TemporaryDirectory(dir=images_folder(), prefix="new-") as source:
                subprocess.run(["tar", "-x", "-C", source], input=_git("archive", _commit(version)), check=True)
                architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
                variables = {**os.environ, "IMAGE": _REPOSITORY, "WEAVEMESH_BUILD_VERSION": version}
                build = ["sh", "deploy/image/build.sh", "built", architecture]
                subprocess.run(build, cwd=source, env=variables, check=True)
                Path(source, "built").rename(folder)
    (archive,) = folder.glob("*.tar")
    return archive


def released_manifest(version: str, name: str) -> str:
    """A file of the release's deploy/kubernetes, with the name of that image."""
    text = _git("show", f"{_commit(version)}:deploy/kubernetes/{name}").decode()
    return text.replace("image: ghcr.io/weavemesh/weavemesh:", f"image: {_REPOSITORY}:")


def _commit(version: str) -> str:
    return (PROJECT / "tests" / "released" / version / "commit").read_text().strip()


def _git(*arguments: str) -> bytes:
    return subprocess.check_output(["git", "-C", PROJECT, *arguments])
