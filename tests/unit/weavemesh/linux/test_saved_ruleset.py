"""The lines that name our tables are found in the files that nftables.service loads."""

import pytest

from weavemesh.linux.nftables.saved_ruleset import SavedRuleset

OURS = 'table inet weavemesh-guard { # progname weavemesh\n\tchain c {\n\t\tdrop comment "}"\n\t}\n}\n'
THEIRS = "table inet filter {\n}\n"


def write(root, path, text):
    file = root / path.lstrip("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(text.encode("latin-1"))


def our_lines(saved):
    saved.read()
    return {path: file.our_lines for path, file in saved.files.items() if file.our_lines}


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        (THEIRS + OURS + THEIRS, ((3, 7),)),
        (OURS + "\n" + OURS + THEIRS + OURS, ((1, 11), (14, 18))),
        ("# café\r\n" + OURS.replace("\n", "\r\n"), ((2, 6),)),
        ("delete table bridge weavemesh-bridge-ports\n" + THEIRS, ((1, 1),)),
        ('# table inet weavemesh-guard {\nadd rule inet filter c accept comment "inet weavemesh-guard"\n', None),
    ],
)
def test_only_the_lines_of_our_tables_are_named(tmp_path, text, lines):
    write(tmp_path, "/etc/nftables.conf", text)
    assert our_lines(SavedRuleset(str(tmp_path))).get("/etc/nftables.conf") == lines


def test_includes_are_followed_and_changes_are_seen(tmp_path):
    includes = 'include "/etc/nftables/*.nft"\n#include "/etc/unused.nft"\ninclude "sysconfig/nftables.conf"\n'
    write(tmp_path, "/etc/sysconfig/nftables.conf", includes)
    write(tmp_path, "/etc/nftables/main.nft", 'include "more/saved"\ninclude "/missing"\ninclude "/etc"\n')
    for path in ("/etc/nftables/more/saved", "/etc/unused.nft"):
        write(tmp_path, path, OURS)
    saved = SavedRuleset(str(tmp_path))
    assert our_lines(saved) == {"/etc/nftables/more/saved": ((1, 5),)}
    write(tmp_path, "/etc/nftables/more/saved", THEIRS)
    assert our_lines(saved) == {}
