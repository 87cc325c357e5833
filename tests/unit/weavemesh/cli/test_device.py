"""The private key of a device goes to the operator alone, and the device gets only the access that was asked for."""

import stat
from contextlib import redirect_stdout

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from weavemesh.access.devices.requests import DeviceSettings
from weavemesh.base.types import PrivateKey, PublicKey
from weavemesh.cli.main import main
from weavemesh.cli.shared.invocation import Invocation

SOME_KEY = PublicKey(bytes(range(32))).text()


class Agent:
    def ask(self, _request, content):
        self.request = content
        return DeviceSettings(
            addresses=("10.32.0.3",),
            networks=("10.32.0.0/12",),
            endpoint="203.0.113.1:6787",
            host_key=SOME_KEY,
            preshared_key=SOME_KEY,
            dns=None,
            notes=(),
            has_internet=content.has_internet,
        )


@pytest.fixture
def agent(monkeypatch):
    agent = Agent()
    monkeypatch.setattr(Invocation, "agent", lambda *_, **__: agent)
    return agent


def test_the_private_key_is_only_in_a_file_that_other_users_cannot_read(agent, tmp_path, capsys):
    path = tmp_path / "mesh.conf"
    path.touch()
    path.chmod(0o644)
    with path.open("w") as output, redirect_stdout(output):
        assert main(["device", "add", "laptop"]) == 0
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    private = path.read_text().partition("PrivateKey = ")[2].split()[0]
    public = X25519PrivateKey.from_private_bytes(bytes(PrivateKey.from_text(private))).public_key()
    assert agent.request.public_key == PublicKey(public.public_bytes_raw()).text()
    assert private not in msgspec.json.encode(agent.request).decode()
    assert private not in capsys.readouterr().err


def test_a_device_gets_the_internet_only_on_request(agent):
    for options in ([], ["--internet"]):
        assert main(["device", "add", "laptop", *options]) == 0
        assert agent.request.has_internet == bool(options)


def test_the_labels_exclusions_and_own_key_of_a_device_reach_the_agent(agent, capsys):
    options = ["--label", "role=guest", "--exclude", "172.20.0.0/16", "--public-key", SOME_KEY]
    assert main(["device", "add", "laptop", *options]) == 0
    assert agent.request.labels == {"role": "guest"}
    assert agent.request.excluded == ("172.20.0.0/16",)
    assert agent.request.public_key == SOME_KEY
    assert "PrivateKey = " not in capsys.readouterr().out


@pytest.mark.parametrize("command", ["device add laptop", "device set laptop", "attach 1"])
@pytest.mark.parametrize(
    ("typed", "remedy"),
    [
        *((f"role=guest{gap}team=x", "`--label role=guest --label team=x`") for gap in (",", ", ", " ", ";")),
        *((text, "`--label role=guest`") for text in ("role=guest ", " role=guest", "role = guest", "role==guest")),
        *((text, "one key and one value") for text in ("role=a,b", "role=a b", "role!=a", "role=(a)", "my role=a")),
    ],
)
def test_a_label_that_a_policy_would_miss_is_refused(agent, capsys, command, typed, remedy):
    assert main([*command.split(), "--label", typed]) == 2
    assert remedy in " ".join(capsys.readouterr().err.split()) and not hasattr(agent, "request")
