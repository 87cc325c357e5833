"""The files that a host has stored mean what they meant to 0.7.0, which gave the expected values for these bytes."""

import pytest

from tests.toolkit.saved_text import STORED_WAYS
from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.config import options_file
from weavemesh.credentials.cluster_secret import ClusterSecret


def private(path, content):
    path.touch(mode=0o600)
    path.write_bytes(content)
    return path


@pytest.mark.parametrize("way", STORED_WAYS)
def test_the_options_and_the_secret_are_the_same_however_they_were_saved(tmp_path, way):
    options = private(tmp_path / "options", STORED_WAYS[way]("WEAVEMESH_NICKNAME=zürich\n# 5 €\nWEAVEMESH_MTU=1380\n"))
    assert options_file.variables(options) == {"WEAVEMESH_NICKNAME": "zürich", "WEAVEMESH_MTU": "1380"}
    secret = private(tmp_path / "secret", STORED_WAYS[way]("pässword €\n"))
    assert ClusterSecret.load(secret, environment={}, force=True).text() == "pässword €"


@pytest.mark.parametrize(
    ("content", "text"),
    [
        pytest.param(b"\xa0secret\xa0", "secret", id="no-break spaces"),
        pytest.param(b"\xc3\xa4 and \xe4", "Ã¤ and ä", id="two encodings"),
        pytest.param(b"\xef\xbb\xbfp\xe4ss", "ï»¿päss", id="a mark of UTF-8"),
        pytest.param(b"p\x81ss", "p\ufffdss", id="a byte that Windows-1252 lacks"),
    ],
)
def test_a_secret_that_is_not_unicode_keeps_its_value(tmp_path, content, text):
    assert ClusterSecret.load(private(tmp_path / "secret", content), environment={}, force=True).text() == text


@pytest.mark.parametrize("content", [b"\x89PNG\x01\x02", b"A=\xe4\0", "A=ä".encode("utf-16")[:-1]])
def test_a_binary_or_truncated_file_is_not_taken_for_windows_1252(content):
    with pytest.raises(UserError, match="the file is not text"):
        user_text.decode(content, what="the file")
