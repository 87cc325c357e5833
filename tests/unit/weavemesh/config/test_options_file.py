"""Tests that the service's options file is parsed as systemd parses it."""

import pytest

from tests.toolkit.saved_text import WAYS
from weavemesh.base.errors import UserError
from weavemesh.config import environment_file, options_file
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


@pytest.mark.parametrize("way", WAYS)
def test_the_options_are_the_same_however_they_were_saved(tmp_path, way):
    path = tmp_path / "options"
    path.write_bytes(WAYS[way]('WEAVEMESH_TARGETS="a \\\nb"\n# Zürich\n\xa0export WEAVEMESH_NO_DNS=yes\n'))
    assert options_file.variables(path) == {"WEAVEMESH_TARGETS": "a b", "WEAVEMESH_NO_DNS": "yes"}
    assert options_file.faults(path) == []


@pytest.mark.parametrize("line", ["WEAVEMESH_SECRET: hidden", '$env:WEAVEMESH_SECRET="hidden"', "--policy observe"])
def test_a_line_without_effect_is_a_problem(tmp_path, line):
    path = tmp_path / "options"
    path.write_text(f'A="a\nb"\n# WEAVEMESH_PORT\n{line}\n')
    (problem,) = options_file.faults(path)
    assert problem.code == "options-invalid" and f"line 4 of {path}" in problem.sentence
    assert "hidden" not in str(problem)


def test_a_secret_has_no_comment(tmp_path):
    (tmp_path / "options").write_text("WEAVEMESH_SECRET=a # b")
    assert options_file.variables(tmp_path / "options") == {"WEAVEMESH_SECRET": "a # b"}


def test_an_unknown_variable_is_a_problem(tmp_path):
    path = tmp_path / "options"
    path.write_text("WEAVEMESH_POLICY_FORM=alpha\nWEAVEMESH_SECRET=hidden\nWEAVEMESH_STATE_DIR=/srv\nTZ=UTC\n")
    (problem,) = options_file.faults(path)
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


@pytest.mark.parametrize(
    ("line", "nickname"),
    [("office  # note", "office"), ("#1", "#1"), ("#1 # note", "#1"), (" # note", ""), ('"a" #note', "a")],
)
def test_a_nickname_has_no_comment(line, nickname):
    assert environment_file.parse(f"WEAVEMESH_NICKNAME={line}") == {"WEAVEMESH_NICKNAME": nickname}


@pytest.mark.parametrize(
    ("text", "words", "is_problem"),
    [
        ("WEAVEMESH_MUT=hidden", "write WEAVEMESH_MTU", True),
        ("weavemesh_mtu=hidden", "write WEAVEMESH_MTU", True),
        ("WEAVMESH_MTU=hidden", "write WEAVEMESH_MTU", True),
        ("POLICY_FROM=hidden", "write WEAVEMESH_POLICY_FROM", True),
        ("mtu hidden", "not NAME=VALUE", True),
        ("WEAVEMESH_MTU=hidden\nWEAVEMESH_MTU=1300", "line 2 sets it again", True),
        ("WEAVEMESH_MTU=1300\nWEAVEMESH_MTU=1300", "line 2 sets it again", False),
        ('WEAVEMESH_NICKNAME="hidden\nWEAVEMESH_MTU=1300', "unclosed quote", True),
        ('WEAVEMESH_NICKNAME="a\nWEAVEMESH_SECRET="hidden"', "takes in the lines after it", True),
        ("WEAVEMESH_NICKNAME=a\\\nWEAVEMESH_SECRET=hidden", "takes in the lines after it", True),
        ("WEAVEMESH_NICKNAME=\u201chidden\u201d", "typographic quotes", True),
        ("export WEAVEMESH_SECRET=hidden", "`export`", False),
        ("WEAVEMESH_MTU=1300 # hidden", "ends with a comment", False),
        ("WEAVEMESH_SECRET=hidden # note", "part of the secret", False),
        ("WEAVEMESH_NICKNAME=$(hidden)", "not expanded", False),
        ("WEAVEMESH_SECRET_FILE=~/hidden", "relative path", False),
        ("WEAVEMESH_MTU=1300\r\n", "CRLF", False),
    ],
)
def test_each_slip_is_reported_without_quoting_the_line(tmp_path, text, words, is_problem):
    (path := tmp_path / "options").write_bytes(text.encode())
    (fault,) = options_file.faults(path, with_harmless=True)
    assert words in str(fault) and "hidden" not in str(fault)
    assert options_file.faults(path) == [fault] * is_problem


def test_what_set_writes_has_no_fault(tmp_path):
    (path := tmp_path / "options").write_text("# mine\n\nTZ=UTC\nHTTPS_PROXY=http://a:1\n")
    options_file.update(Options(nickname='$a"b`#', targets=("a", "b")), path=path)
    assert options_file.faults(path, with_harmless=True) == []


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("\n# why\nWEAVEMESH_MTU=1\n\n# end", '\n# why\nWEAVEMESH_MTU="1380"\n\n# end\n'),
        ("export WEAVEMESH_MTU=1  # PPPoE\nA=b\nWEAVEMESH_MTU=2\n", '# PPPoE\nWEAVEMESH_MTU="1380"\nA=b\n'),
        ('WEAVEMESH_MTU="1\n# why\nWEAVEMESH_LEASE="2h"\n', 'WEAVEMESH_MTU="1380"\n# why\nWEAVEMESH_LEASE="2h"\n'),
        ("WEAVEMESH_MTU=1 WEAVEMESH_LEASE=2h\n", 'WEAVEMESH_LEASE=2h\nWEAVEMESH_MTU="1380"\n'),
    ],
)
def test_a_change_loses_none_of_the_other_text(tmp_path, before, after):
    (path := tmp_path / "options").write_text(before)
    options_file.update(Options(mtu="1380"), path=path)
    assert path.read_text() == after
