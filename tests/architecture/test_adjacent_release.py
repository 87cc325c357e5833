"""Code serves only the adjacent release and stored state, and docs/internals/releasing.md lists the former."""

from scripts.adjacent_reference import RELEASING_PAGE, marked, releasing_page
from tests.released.record import neighbour


def test_the_list_is_up_to_date():
    assert RELEASING_PAGE.read_text() == releasing_page(), "run `make docs`"


def test_nothing_is_kept_for_a_release_that_is_no_longer_adjacent():
    outdated = [f"{file}: {text}" for file, release, text in marked() if release != neighbour()]
    assert outdated == [], "delete this code, with its tests and pages"
