"""The settings of a unit tell which files its agent can use."""

from pathlib import Path

import pytest

from weavemesh.config.sandbox import STANDARD, Sandbox


@pytest.mark.parametrize(
    ("settings", "path", "hidden"),
    [
        ({"ProtectHome": "yes"}, "/root/secret", "/root"),
        ({"ProtectHome": "yes"}, "/run/user/0/secret", "/run/user"),
        ({"ProtectHome": "yes"}, "/rooted/secret", None),
        ({"ProtectHome": "read-only"}, "/root/secret", None),
        ({"ProtectHome": "tmpfs", "BindReadOnlyPaths": "/a:/root/keys:rbind"}, "/root/keys/secret", None),
        ({"ProtectHome": "tmpfs", "BindReadOnlyPaths": "/a:/root/keys:rbind"}, "/root/secret", "/root"),
        ({"PrivateTmp": "yes"}, "/var/tmp/secret", "/var/tmp"),
        ({"PrivateTmp": "no"}, "/tmp/secret", None),
        ({"InaccessiblePaths": "-/srv"}, "/srv/secret", "/srv"),
    ],
)
def test_the_settings_hide_directories(settings, path, hidden):
    assert Sandbox.of_unit(settings).hides(Path(path)) == hidden


def test_a_link_into_or_through_a_hidden_directory_is_followed(tmp_path):
    (hidden := tmp_path / "hidden").mkdir()
    (hidden / "back").symlink_to("../secret")
    (tmp_path / "link").symlink_to(hidden / "back")
    (tmp_path / "loop").symlink_to("loop")
    sandbox = Sandbox(hidden=(str(hidden),))
    assert [sandbox.hides(tmp_path / name) for name in ("link", "secret", "loop")] == [str(hidden), None, None]


def test_the_standard_sandbox_is_that_of_the_shipped_unit():
    lines = (Path(__file__).parents[4] / "deploy/systemd/weavemesh.service").read_text().splitlines()
    sandbox = Sandbox.of_unit(dict(line.partition("=")[::2] for line in lines))
    assert sandbox.hidden == STANDARD.hidden
    assert sandbox.can_write(Path("/var/lib/weavemesh/other")) and not sandbox.can_write(Path("/var/lib/elsewhere"))
