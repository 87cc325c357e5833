"""Agents, commands and container runtimes of different releases read each other's messages as they were meant."""

import json
import os
import subprocess
import sys

import msgspec
import pytest

from tests.released import decoders, messages
from tests.released.record import left_behind, neighbour, releases, snapshot

ADVICE = """\
A message may get new fields at its end, with defaults. Any other change needs a new format or feature, which is sent
only to peers that have announced it (docs/internals/state.md#formats)."""

NOT_MESSAGEPACK = (
    "api-request", "api-answer", "directory", "groups", "services", "grant", "check", "probe", "answer-to-probe", "cni"
)  # fmt: skip


def test_the_messages_of_the_neighbour_are_read_as_they_were_meant():
    wrong = messages.misread(snapshot("messages"))
    assert not wrong, "\n".join([f"agents and commands of {neighbour()} send this:", *wrong, ADVICE])


@pytest.mark.parametrize("release", releases())
def test_what_a_dead_host_has_left_behind_is_read(release):
    wrong = messages.misread(left_behind(release))
    assert not wrong, "\n".join([f"a mesh can still hold this from a host of {release}:", *wrong])


@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_the_neighbour_reads_the_present_messages(old_source):
    known = snapshot("messages")
    samples = {
        name: content for name, content in messages.samples().items() if name in known or not name.startswith("api-")
    }
    done = subprocess.run(
        [sys.executable, "-P", decoders.__file__],
        input=json.dumps({name: content.hex() for name, content in samples.items()}),
        env=os.environ | {"PYTHONPATH": str(old_source)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{done.stderr}\n{ADVICE}"
    theirs = json.loads(done.stdout)
    assert theirs["source"].startswith(str(old_source))
    wrong = [
        text
        for name in samples
        for text in messages.disagreements(name, theirs[name], messages.read(name, samples[name]))
    ]
    assert not wrong, "\n".join([f"agents of {neighbour()} read this otherwise:", *wrong, ADVICE])


def test_a_later_release_can_add_a_field_to_each_message():
    for name, content in messages.samples().items():
        if name.split()[0] not in NOT_MESSAGEPACK:
            head = content[:1] if content[0] < 0x80 else b""  # the number of the format
            fields = msgspec.msgpack.decode(content[len(head) :])
            longer = fields | {"later": 7} if isinstance(fields, dict) else [*fields, "later"]
            assert messages.read(name, head + msgspec.msgpack.encode(longer)) == messages.read(name, content), name
