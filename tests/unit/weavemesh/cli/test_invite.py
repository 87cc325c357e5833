"""`weavemesh invite` grants no more than was asked for, and does not drop the check of a release's signature."""

import pytest

from weavemesh.access.invitations.requests import INVITE, REVOKE, Invited, InviteRequest, RevokeRequest
from weavemesh.base.request import Changed

URL = "https://releases.example/1"


@pytest.fixture
def host(plain_host):
    plain_host.pid = 1
    plain_host.answers[INVITE] = Invited(id="1", invitation="wmi1-sample", options=("--policy-from=boss",), notes=())
    plain_host.answers[REVOKE] = Changed()
    return plain_host


@pytest.mark.parametrize(
    ("line", "asked"),
    [
        ("", (INVITE, InviteRequest(uses=1, expires_s=3600))),
        ("--uses 3 --expires 10m --endpoint hub", (INVITE, InviteRequest(uses=3, expires_s=600, endpoint="hub"))),
        ("--expires 30d", (INVITE, InviteRequest(uses=1, expires_s=30 * 86400))),
        ("--revoke", (REVOKE, RevokeRequest())),
        ("--revoke 1f", (REVOKE, RevokeRequest(id="1f"))),
    ],
)
def test_the_agent_is_asked_for_exactly_this(host, line, asked):
    host.run("invite", *line.split())
    assert host.asked == [asked]


@pytest.mark.parametrize(
    "line",
    [
        "--expires 31d",
        "--expires 0s",
        "--expires 1",
        "--uses 0",
        "--unsigned",
        "--uses 2 --revoke",
        "--expires 1h --revoke",
    ],
)
def test_a_wrong_line_invites_nobody(host, line):
    host.run("invite", *line.split(), status=2)
    assert not host.asked


@pytest.mark.parametrize(
    ("files", "has_release_key", "words", "accepts_unsigned"),
    [
        pytest.param([], False, [], False, id="unreachable"),
        pytest.param(["SHA256SUMS.asc", "UNSIGNED"], False, [], False, id="signed"),
        pytest.param(["UNSIGNED"], False, [], True, id="unsigned"),
        pytest.param(["UNSIGNED"], True, [], False, id="unsigned, unlike this host's"),
        pytest.param(["UNSIGNED"], True, ["--unsigned"], True, id="confirmed"),
    ],
)
def test_when_the_line_accepts_an_unsigned_release(
    host, tmp_path, monkeypatch, files, has_release_key, words, accepts_unsigned
):
    monkeypatch.setattr("weavemesh.cli.invite._fetch", lambda _, name: b"" if name in files else None)
    monkeypatch.setattr("weavemesh.cli.invite._RELEASE_KEY", tmp_path / "release-key")
    if has_release_key:
        (tmp_path / "release-key").touch()
    option = " --unsigned" if accepts_unsigned else ""
    line = f"curl -fsSL {URL}/install.sh | sh -s {URL}{option} --invitation wmi1-sample --policy-from=boss"
    assert line in host.run("invite", "--install", URL, *words)
