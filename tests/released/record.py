"""Records what this source offers, sends and stores: python -m tests.released.record (as root). See README.md."""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from scripts.version import version
from tests.released import configured_host, messages, offers, signed_mesh, state
from tests.toolkit.lab import Lab
from weavemesh.base.version import release_of

FOLDER = Path(__file__).parent
BETWEEN = "main"
"""The folder for what builds have offered and sent since the last release. It has no state and no commit."""


def releases() -> list[str]:
    """The recorded releases, the oldest first."""
    return sorted((path.parent.name for path in FOLDER.glob("*/commit")), key=release_of)


def neighbour() -> str:
    """The release that must work in one mesh with this source, and to which an upgrade can be taken back."""
    return releases()[-1]


def recorded(kind: str) -> dict[str, Any]:
    """The content of `KIND.json` in each folder that has one."""
    return {path.parent.name: json.loads(path.read_text()) for path in sorted(FOLDER.glob(f"*/{kind}.json"))}


def main() -> None:
    name = version()
    is_release = name.replace(".", "").isdigit()
    folder = FOLDER / (name if is_release else BETWEEN)
    if name in releases():
        sys.exit(f"{folder} exists: a release is recorded only once")

    with Lab() as lab:
        outputs = state.outputs(state.start(lab, FOLDER / neighbour() / "state")[0])
    tables = offers.all_offers() | {"outputs": outputs}
    # A new record must not hide that something is gone.
    complaints = [offers.complaint(kind, recorded(kind), table) for kind, table in tables.items()]
    complaints += [text for samples in recorded("messages").values() for text in messages.misread(samples)]
    if any(complaints):
        sys.exit("\n".join(filter(None, complaints)))

    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    for kind, table in tables.items():
        state.write_json(folder / f"{kind}.json", table)
    samples = messages.samples()
    read = {name: {"bytes": content.hex(), "read": messages.read(name, content)} for name, content in samples.items()}
    state.write_json(folder / "messages.json", read)
    if is_release:
        (folder / "state").mkdir()
        state.record(folder / "state")
        signed_mesh.record(folder / "signed-mesh")
        configured_host.record(folder / "configured-host")
        (folder / "commit").write_bytes(subprocess.check_output(["git", "-C", FOLDER, "rev-parse", "HEAD"]))
    print(f"recorded in {folder}")  # noqa: T201


if __name__ == "__main__":
    main()
