"""The documentation is up to date, and its links are valid."""

import re
from pathlib import Path

import pytest

from scripts.claims_reference import PACKETS_PAGE, packets_page
from scripts.reference import FOLDER, FULL_COUNTS, MANUAL, manual_page, pages
from scripts.state_reference import STATE_PAGE, state_page
from tests.unit.weavemesh.sample import ailing_report
from weavemesh.access.invitations import token
from weavemesh.cli.shared.admin import KEY_VARIABLE
from weavemesh.config.options import Options, variable
from weavemesh.config.proxy import PASSWORD_VARIABLE
from weavemesh.config.weavenet import translate
from weavemesh.operations.metrics.families import families
from weavemesh.operations.remote import ssh

PROJECT = Path(__file__).resolve().parents[3]
DOCS = PROJECT / "docs"
FILES = [
    *DOCS.rglob("*.md"),
    *PROJECT.glob("deploy/*/README.md"),
    *PROJECT.glob("tests/*/README.md"),
    *(PROJECT / name for name in ("README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")),
]
PAGES = {str(path.relative_to(PROJECT)): path for path in FILES}
GENERATED = [FOLDER / name for name in pages()]
"""The pages that have no text written by hand."""
PARTS = ("start", "guides", "concepts", "reference")
GUIDES = [name for name, path in PAGES.items() if path.parent.name in PARTS and path not in GENERATED]
MIGRATING = DOCS / "reference" / "weave-net.md"


@pytest.mark.parametrize("name", pages())
def test_the_reference_is_up_to_date(name):
    assert (FOLDER / name).read_text().split() == pages()[name].split(), "run `make docs`"


def test_the_page_of_state_files_is_up_to_date():
    assert STATE_PAGE.read_text() == state_page(), "run `make docs`"


def test_the_tables_of_stages_and_marks_are_up_to_date():
    assert PACKETS_PAGE.read_text() == packets_page(), "run `make docs`"


def test_the_manual_page_is_up_to_date():
    assert MANUAL.read_text() == manual_page(), "run `make docs`"


@pytest.mark.parametrize("name", PAGES)
def test_all_links_are_valid(name):
    for path, anchor in re.findall(r"\]\(([^):#]*)(?:#([^)]+))?\)", PAGES[name].read_text()):
        target = PAGES[name].parent / path if path else PAGES[name]
        assert target.exists(), path
        assert not anchor or anchor in anchors(target), anchor


def test_the_pages_that_the_product_names_exist():
    named = set()
    for directory in ("weavemesh", "gossip", "ipam_crdt", "deploy"):
        for path in (PROJECT / directory).rglob("*"):
            if path.is_file() and path.suffix != ".pyc":
                named.update(re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", path.read_text(errors="replace")))
    for link in named:
        page, _, anchor = link.partition("#")
        assert page in PAGES, link
        assert not anchor or anchor in anchors(PAGES[page]), link


def test_the_index_links_to_each_page():
    linked = set(re.findall(r"\]\(([^)#]+)", (DOCS / "README.md").read_text()))
    listed = {str(path.relative_to(DOCS)) for path in (*DOCS.glob("*.md"), *DOCS.glob("*/*.md"))}
    assert listed - linked == {"README.md"}


@pytest.mark.parametrize("name", PAGES)
def test_no_heading_is_empty(name):
    prose = re.sub(r"(?ms)^ *```.*?^ *```$", "code", PAGES[name].read_text())
    assert re.findall(r"(?m)^(#+) (.+)\n+(?:(?!\1#)#+ |\Z)", prose) == []


def anchors(page):
    """The anchors of all headings in a page."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), flags=re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("name", GUIDES)
def test_the_metrics_and_variables_in_guides_exist(name):
    metrics = {
        f"{family.name}_total" if family.type == "counter" else family.name
        for family in families(ailing_report(), FULL_COUNTS)
    }
    named = set(re.findall(r"\bweave(?:mesh)?_[a-z_]*[a-z]\b", PAGES[name].read_text()))
    assert named - metrics <= {"weave_dns_entries", "weave_flows"}  # these exist only in Weave Net
    without_option = {"WEAVEMESH_PROC_SYS", "WEAVEMESH_SERVICE", ssh.VARIABLE, token.VARIABLE, KEY_VARIABLE}
    variables = {variable(option) for option in Options.__struct_fields__} | without_option
    variables |= {PASSWORD_VARIABLE, "WEAVEMESH_HEALTH_ADDR", "WEAVEMESH_BUILD_VERSION"}
    assert set(re.findall(r"\bWEAVEMESH_[A-Z_]*[A-Z]\b", PAGES[name].read_text())) <= variables


def variables_in_table():
    """The variables of Weave Net in the guide, and what it says about each."""
    rows = re.findall(r"^\| `([A-Z_]+)` \| (.+) \|$", MIGRATING.read_text(), flags=re.MULTILINE)
    return dict(rows)


def test_the_table_has_all_variables_of_weave_net():
    listed = {name for name in variables_in_table() if translate({name: "7"})[1]}
    assert listed == set(variables_in_table())
    assert len(listed) == 18


@pytest.mark.parametrize("name", sorted(variables_in_table()))
def test_the_table_says_which_variables_are_used(name):
    taken, _ = translate({name: "observer"})
    assert bool(taken) == ("used as" in variables_in_table()[name])
    for ours in taken:
        assert f"`{ours}`" in variables_in_table()[name]
