"""Records what this release offers, sends and stores: python -m tests.released.record (as root). See README.md."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from scripts.version import version
from tests.released import configured_host, messages, offers, signed_mesh, state
from weavemesh.base.version import release_of

FOLDER = Path(__file__).parent
SNAPSHOT = FOLDER / "snapshot"
"""The interfaces and messages of the last release."""
LASTING = (
    "record", "summary", "document", "directory", "groups", "services", "revision", "ring", "donors", "statement",
    "votes",
)  # fmt: skip
"""The kinds of messages that peers store and pass on, so that they outlast the host and the release that wrote them."""


def releases() -> list[str]:
    """The recorded releases, the oldest first."""
    return sorted((path.parent.name for path in FOLDER.glob("*/commit")), key=release_of)


def neighbour() -> str:
    """The release that must work in one mesh with this source, and to which an upgrade can be taken back."""
    return releases()[-1]


def snapshot(kind: str) -> Any:
    """One table of the snapshot, or its `messages`."""
    return json.loads((SNAPSHOT / f"{kind}.json").read_text())


def left_behind(release: str) -> dict[str, Any]:
    """The lasting messages that this release was the first to write."""
    return json.loads((FOLDER / release / "left-behind.json").read_text())


def write_snapshot(directory: Path) -> None:
    """Write the documented interfaces and the messages of this source, and the messages that can outlast it."""
    for kind, table in offers.documented_offers().items():
        state.write_json(SNAPSHOT / f"{kind}.json", table)
    samples = {
        name: {"bytes": content.hex(), "read": messages.read(name, content)}
        for name, content in messages.samples().items()
    }
    state.write_json(SNAPSHOT / "messages.json", samples)
    known = {(name, sample["bytes"]) for release in releases() for name, sample in left_behind(release).items()}
    lasting = {name: sample for name, sample in samples.items() if name.split()[0] in LASTING}
    changed = {name: sample for name, sample in lasting.items() if (name, sample["bytes"]) not in known}
    state.write_json(directory / "left-behind.json", changed)


def main() -> None:
    name = version()
    directory = FOLDER / name
    if not name.replace(".", "").isdigit():
        sys.exit(f"{name} is not a release: check out its tag, or set WEAVEMESH_BUILD_VERSION")
    if directory.exists():
        sys.exit(f"{directory} exists: a release is recorded only once")

    # The new snapshot must not hide that something is gone.
    tables = offers.all_offers()
    complaints = [text for kind, table in tables.items() for text in offers.complaints(kind, snapshot(kind), table)]
    complaints += messages.misread(snapshot("messages"))
    if complaints:
        sys.exit("\n".join(complaints))

    (directory / "state").mkdir(parents=True)
    state.record(directory / "state")
    signed_mesh.record(directory / "signed-mesh")
    configured_host.record(directory / "configured-host")
    write_snapshot(directory)
    (directory / "commit").write_bytes(subprocess.check_output(["git", "-C", FOLDER, "rev-parse", "HEAD"]))
    print(f"recorded in {directory} and {SNAPSHOT}")  # noqa: T201


if __name__ == "__main__":
    main()
