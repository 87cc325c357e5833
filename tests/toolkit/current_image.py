"""Builds the image in dist/, unless it was built from this very source: python -m tests.toolkit.current_image"""

import os
import subprocess
import sys
from datetime import date
from pathlib import Path

from tests.toolkit.cache import digest, digest_of_files, locked_cache, source_files

_PROJECT = Path(__file__).resolve().parents[2]


def current_image(project=_PROJECT):
    """Return the archive for this machine's architecture."""
    dist, stamp = project / "dist", project / "build/image-made-from"
    with locked_cache(f"image-{digest(str(project))}"):
        inputs = _inputs(project)
        if not stamp.exists() or stamp.read_text() != digest(inputs, _outputs(dist)):
            subprocess.run(["sh", "deploy/image/build.sh"], cwd=project, check=True)
            stamp.parent.mkdir(exist_ok=True)
            stamp.write_text(digest(inputs, _outputs(dist)))
        return dist / (dist / "image-digests.txt").read_text().splitlines()[-1].split()[0]


def _inputs(project):
    """Debian's packages are not pinned, so the week stands for them."""
    names = [name for name in source_files(project) if not name.startswith(("docs/", "tests/"))]
    version = subprocess.check_output([sys.executable, "scripts/version.py"], cwd=project, text=True)
    return digest_of_files(project, names), version, os.environ.get("IMAGE"), date.today().strftime("%G-%V")


def _outputs(dist):
    """Tests take the newest archive, so any other build in dist/ must outdate the stamp."""
    return sorted((path.name, path.stat().st_mtime_ns) for path in dist.glob("*image-*"))


if __name__ == "__main__":
    current_image()
