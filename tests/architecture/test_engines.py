"""What reads the description of a container does not ask which engine it came from."""

import ast
import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[2] / "weavemesh"
READERS = ("containers/description", "containers/dns", "mesh/directory", "operations", "policy")
EXEMPT = ("mesh/directory/saved.py",)
"""The state file has the format of earlier releases."""
ENGINE = re.compile(r"docker|podman|nerdctl|netavark|(?<![a-z])ctr(?![a-z])", re.IGNORECASE)


def breaches(source):
    """Yield the identifiers that name an engine, the strings that are its name, and the tests of a `program`.

    Sentences may mention an engine, and labels such as Compose's are the same for all of them.
    """
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Constant(value=str(text)):
                yield from [text] if ENGINE.fullmatch(text.strip("_/")) else ()
            case ast.Compare() if re.search(r"\.program\b", ast.unparse(node)):
                yield ast.unparse(node)
            case _:
                yield from (name for _, name in ast.iter_fields(node) if isinstance(name, str) and ENGINE.search(name))


@pytest.mark.parametrize("reader", READERS)
def test_no_reader_names_an_engine(reader):
    paths = [path for path in (PACKAGE / reader).rglob("*.py") if str(path.relative_to(PACKAGE)) not in EXEMPT]
    assert paths
    assert not [(path.name, breach) for path in paths for breach in breaches(path.read_text())]


@pytest.mark.parametrize(
    "source",
    [
        "from weavemesh.containers.docker import daemon",
        "from weavemesh.containers.pods.model import DOCKER_IDENT",
        "ident.startswith('_docker/')",
        "entry.docker",
        "KNOWN = ['podman']",
        "pod.description.program in KNOWN",
    ],
)
def test_each_way_to_ask_is_found(source):
    assert [*breaches(source)]
