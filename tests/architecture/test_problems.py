"""Problems are data. No code takes a sentence apart or searches it for words."""

import ast
from pathlib import Path

import pytest

PROJECT = Path(__file__).resolve().parents[2]
MODULES = sorted(path for package in ("gossip", "ipam_crdt", "weavemesh") for path in (PROJECT / package).rglob("*.py"))

TEXTS = {
    "sentence",
    "remedy",
    "reason",
    "cause",
    "finding",
    "failure",
    "refusal",
    "problem",
    "error",
    "waiting_for",
    "meaning",
    "note",
}
"""Names of variables and fields that hold a text for people, or an object that is printed as one."""
READERS = {
    *("partition", "rpartition", "split", "rsplit", "startswith", "endswith", "find", "index", "count"),
    *("replace", "removeprefix", "removesuffix"),
}
PATTERN_READERS = {"search", "match", "fullmatch", "findall", "finditer", "sub"}
NOT_OUR_SENTENCES = {"error.split(UserError)", "_OUR_FAILURE.search(container.state.error)"}
"""A group of exceptions, and a text of dockerd."""


def is_text(node):
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.rpartition("_")[2] in TEXTS or name in TEXTS
        case ast.Call(func=ast.Name(id="str"), args=[value]) | ast.Call(func=ast.Attribute(value=value, attr="lower")):
            return is_text(value)
        case ast.BoolOp(values=values):
            return any(map(is_text, values))
    return False


def reads_words(node):
    match node:
        case ast.Call(func=ast.Attribute(attr=method), args=[ast.Constant(value="; "), *_]) if method in READERS:
            return True
        case ast.Call(func=ast.Attribute(value=value, attr=method), args=args):
            return (method in READERS and is_text(value)) or (method in PATTERN_READERS and any(map(is_text, args)))
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[container]) if is_text(container):
            return True
        case ast.Compare(left=ast.Attribute(attr="sentence" | "remedy"), ops=[operator]):
            return not isinstance(operator, ast.Is | ast.IsNot)
        case ast.DictComp(key=ast.Attribute(attr="sentence" | "remedy")):
            return True
    return False


def breaches(source):
    nodes = (node for node in ast.walk(ast.parse(source)) if isinstance(node, (ast.Call, ast.Compare, ast.DictComp)))
    return {ast.unparse(node) for node in nodes if reads_words(node)} - NOT_OUR_SENTENCES


@pytest.mark.slow
def test_no_code_reads_the_words_of_a_sentence():
    assert not [f"{path.relative_to(PROJECT)}: {line}" for path in MODULES for line in breaches(path.read_text())]


@pytest.mark.parametrize(
    "line",
    [
        'text.rpartition("; ")',
        '"the route to" in finding',
        "title in problem.sentence",
        '"full" not in str(error).lower()',
        '(agent.waiting_for or "").startswith(RING_LOST)',
        're.findall(r"[a-z]{16}", finding.sentence)',
        'message.reason.replace(";", ",")',
        "peer.dial_failure.split()",
        "problem.sentence == LEFT",
        "error.sentence not in stored",
        "{problem.sentence: problem for problem in problems}",
    ],
)
def test_each_way_to_read_words_is_found(line):
    assert breaches(line)


def test_modules_that_handle_problems_use_no_regular_expressions():
    """A pattern could read a sentence under any variable name."""
    names = {"problem", "errors", "node_remedies", "own_pod", "codes", "diagnose", "help", "check"}
    assert not [path for path in MODULES if path.stem in names and "\nimport re\n" in path.read_text()]


def test_each_problem_is_made_by_a_code():
    makers = [
        str(path.relative_to(PROJECT))
        for path in MODULES
        if "Problem(" in path.read_text()
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call)
        and ast.unparse(node.func) == "Problem"
        and "code" not in {keyword.arg for keyword in node.keywords}
    ]
    assert not makers
