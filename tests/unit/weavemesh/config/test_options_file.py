"""Tests that the service's options file is parsed as systemd parses it."""

import pytest

from tests.toolkit.saved_text import WAYS
from weavemesh.base.errors import UserError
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
        ('A="a #b" # c', "a #b"),
        ("A=a#b # c", "a#b"),
        ("A=a\nA=\nB=b", ""),
        ("#A=a\n;A=b\nexport A=c", None),
    ],
)
def test_syntax(tmp_path, text, value):
    (tmp_path / "options").write_text(text)
    assert options_file.variables(tmp_path / "options").get("A") == value


def test_only_a_change_of_options_is_a_problem(tmp_path):
    path, at_start = tmp_path / "options", Options(no_dns=True)
    assert options_file.problems(None, path=path) == []
    assert "WEAVEMESH_NO_DNS" in options_file.problems(at_start, path=path)[0].sentence
    path.write_text("# a comment\nWEAVEMESH_NO_DNS=1")
    assert options_file.problems(at_start, path=path) == []
    path.write_text("WEAVEMESH_NO_DNS=maybe")
    assert [problem.code for problem in options_file.problems(at_start, path=path)] == ["options-invalid"]


@pytest.mark.parametrize("way", WAYS)
def test_the_options_are_the_same_however_they_were_saved(tmp_path, way):
    path = tmp_path / "options"
    path.write_bytes(WAYS[way]('WEAVEMESH_TARGETS="a \\\nb"\n# Zürich\n\xa0export WEAVEMESH_NO_DNS=yes\n'))
    assert options_file.variables(path) == {"WEAVEMESH_TARGETS": "a b", "WEAVEMESH_NO_DNS": "yes"}
    assert options_file.problems(Options(targets=("a", "b"), no_dns=True), path=path) == []


@pytest.mark.parametrize("line", ["WEAVEMESH_SECRET: hidden", '$env:WEAVEMESH_SECRET="hidden"', "--policy observe"])
def test_a_line_without_effect_is_a_problem(tmp_path, line):
    path = tmp_path / "options"
    path.write_text(f'A="a\nb"\n# WEAVEMESH_PORT\n{line}\n')
    (problem,) = options_file.problems(Options(), path=path)
    assert problem.code == "options-invalid" and f"line 4 of {path}" in problem.sentence
    assert "hidden" not in str(problem)


def test_a_secret_has_no_comment(tmp_path):
    (tmp_path / "options").write_text("WEAVEMESH_SECRET=a # b")
    assert options_file.variables(tmp_path / "options") == {"WEAVEMESH_SECRET": "a # b"}


def test_an_unknown_variable_is_a_problem(tmp_path):
    path = tmp_path / "options"
    path.write_text("WEAVEMESH_POLICY_FORM=alpha\nWEAVEMESH_SECRET=hidden\nWEAVEMESH_STATE_DIR=/srv\nTZ=UTC\n")
    (problem,) = options_file.problems(Options(), path=path)
    assert (problem.code, problem.subject) == ("options-invalid", "WEAVEMESH_POLICY_FORM")
    assert "WEAVEMESH_POLICY_FROM" in problem.remedy


@pytest.mark.parametrize("text", ["WEAVEMESH_MTU=1300\\", 'WEAVEMESH_NICKNAME="abc\nWEAVEMESH_MTU=1300\n'])
def test_a_line_that_would_swallow_the_new_one_is_refused(tmp_path, text):
    (path := tmp_path / "options").write_text(text)
    with pytest.raises(UserError, match="unclosed quote"):
        options_file.update(Options(lease="2h"), path=path)
    assert path.read_text() == text


def test_a_link_stays_a_link(tmp_path):
    (path := tmp_path / "options").symlink_to("real")
    (tmp_path / "real").touch()
    options_file.update(Options(lease="2h"), path=path)
    assert path.is_symlink() and options_file.read(path) == {"WEAVEMESH_LEASE": "2h"}
