"""What agents, commands and container runtimes of a release send is read as it was meant."""

import json

import pytest

from tests.released import messages
from tests.released.record import FOLDER, releases


@pytest.mark.parametrize("release", releases())
def test_messages_of_a_release_are_read_as_they_were_meant(release):
    wrong = []
    for name, sample in json.loads((FOLDER / release / "messages.json").read_text()).items():
        try:
            read = messages.read(name, bytes.fromhex(sample["bytes"]))
        except Exception as error:  # noqa: BLE001 - all messages are tried
            wrong.append(f"{name}: {error!r}")
        else:
            wrong += messages.differences(sample["read"], read, name)
    assert not wrong, "\n".join([f"agents of {release} send this, and run in the same mesh:", *wrong])
