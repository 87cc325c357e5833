"""Tests for decoding user-supplied text files."""

import gzip

import pytest

from tests.toolkit.saved_text import WAYS
from weavemesh.base.errors import UserError
from weavemesh.base.user_text import decode_unicode

TEXT = "# Zürich, 5 €\n\nname: value\n"


@pytest.mark.parametrize("way", WAYS)
def test_the_text_is_the_same_however_it_was_saved(way):
    assert decode_unicode(WAYS[way](TEXT), what="the file") == TEXT


@pytest.mark.parametrize("way", ["notepad", "powershell", "ctrl-z"])
def test_joined_files_are_the_joined_texts(way):
    assert decode_unicode(WAYS[way](TEXT) * 2, what="the file") == TEXT * 2


@pytest.mark.parametrize(
    "content",
    [
        gzip.compress(b"text", mtime=0),
        b"\x7fELF\x02\x01\x01\0\0",
        b"a: 1\n" + "b: 2\n".encode("utf-16-le"),
        "a: 1\n".encode("utf-16")[:-1],
    ],
)
def test_what_is_no_text_is_refused(content):
    with pytest.raises(UserError, match=r"the file is not text.*UTF-8"):
        decode_unicode(content, what="the file")


@pytest.mark.parametrize("encoding", ["cp1252", "cp850", "mac-roman"])
def test_a_code_page_is_refused_with_the_line(encoding):
    with pytest.raises(UserError, match=r"line 2 has another encoding.*save it as plain text in UTF-8"):
        decode_unicode("a: 1\nb: Zürich\n".encode(encoding), what="the file")
