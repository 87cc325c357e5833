"""The options file of the service is read as systemd reads it."""

from pathlib import Path

import pytest

from weavemesh.config import options_file
from weavemesh.config.options import Options


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('A="a b"\nB=c', "a b"),
        (" A = a b \r\n", "a b"),
        ("A='a\\b'", "a\\b"),
        ('A="a\n b\\""', 'a\n b"'),
        ("A=a \\\nb", "a b"),
        ("A=a\nA=\nB=b", ""),
        ("#A=a\n;A=b\nexport A=c", None),
    ],
)
def test_syntax(tmp_path: Path, text: str, value: str | None) -> None:
    (tmp_path / "options").write_text(text)
    assert options_file.variables(tmp_path / "options").get("A") == value


def test_only_a_change_of_options_is_a_problem(tmp_path: Path) -> None:
    path, at_start = tmp_path / "options", Options(no_dns=True)
    assert options_file.problems(None, path=path) == []
    assert "WEAVEMESH_NO_DNS" in options_file.problems(at_start, path=path)[0].sentence
    path.write_text("# a comment\nWEAVEMESH_NO_DNS=1")
    assert options_file.problems(at_start, path=path) == []
    path.write_text("WEAVEMESH_NO_DNS=maybe")
    assert "neither yes nor no" in options_file.problems(at_start, path=path)[0].sentence
