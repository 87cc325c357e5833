"""Code serves only the adjacent release and stored state, and docs/internals/releasing.md lists the former."""

import re

from scripts.adjacent_reference import RELEASING_PAGE, SOURCE, marked, paragraphs, releasing_page
from tests.released.record import neighbour, releases


def test_the_list_is_up_to_date():
    assert RELEASING_PAGE.read_text() == releasing_page(), "run `make docs`"


def test_nothing_is_kept_for_a_release_that_is_no_longer_adjacent():
    outdated = [f"{file}: {text}" for file, release, text in marked() if release != neighbour()]
    assert outdated == [], "delete this code, with its tests and pages"


def test_the_source_names_an_older_release_only_for_what_it_has_stored():
    older = "|".join(re.escape(release.removesuffix(".0")) for release in releases()[:-1])
    # Numbers in quotes or backticks are examples, or versions of CNI.
    named = re.compile(rf"""(?<![\w."`])(?<!CNI version )({older})\.0\b|[Rr]elease ({older})\b""")
    unexplained = [
        f"{file}: {text}" for file, text in paragraphs(*SOURCE) if named.search(text) and "stored" not in text
    ]
    assert unexplained == [], "delete this code, or say in its comment what that release has stored"
