"""Arguments that are not UTF-8 get an error, unless they name a file."""

import pytest

from weavemesh.cli.main import main

LATIN_1 = b"M\xfcller".decode(errors="surrogateescape")


@pytest.mark.parametrize(
    "line", ["attach 1 --label owner={}", "dns add {} 192.0.2.1", "device add {}", "why {} db", "set --nickname {}"]
)
def test_text_in_another_encoding_is_refused(line, capsys):
    assert main(line.format(LATIN_1).split()) == 2
    assert "is not valid UTF-8" in capsys.readouterr().err


def test_a_file_name_may_have_any_encoding(tmp_path):
    assert main(["ps", "--run-dir", str(tmp_path / LATIN_1)]) == 3
