"""The mirrors for Debian's source packages come from the package lists of the machine."""

import pytest

from tests.kubernetes.source import source_lines

ONE_LINE = "deb [signed-by=/a.gpg] http://mirror.test/debian stable main contrib\n# deb http://old.test/debian x main\n"
DEB822 = """
Types: deb
URIs: http://mirror.test/debian
Suites: stable stable-updates
Components: main
Signed-By: /a.gpg

Types: deb-src
URIs: http://source.test/debian
Suites: stable

Types: deb
URIs: http://other.test/software
Suites: any
Components: main
"""


@pytest.mark.parametrize(
    ("text", "found"),
    [
        (ONE_LINE, ["deb-src http://mirror.test/debian stable main contrib"]),
        (
            DEB822,
            [
                "deb-src http://mirror.test/debian stable main",
                "deb-src http://mirror.test/debian stable-updates main",
            ],
        ),
        ("", []),
    ],
)
def test_both_formats_of_package_lists_are_read(text, found):
    assert list(source_lines(text)) == found
