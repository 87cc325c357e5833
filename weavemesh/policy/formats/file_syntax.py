"""Parses YAML or JSON as kubectl does, and explains syntax errors. This module does no I/O.

PyYAML's safe loader rejects input that kubectl accepts, such as unknown tags and reused anchor names. It also turns
labels into dates and booleans, and discards line numbers. This module therefore has its own loader.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final

import yaml
from yaml.composer import Composer
from yaml.constructor import BaseConstructor
from yaml.resolver import BaseResolver

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable

ALIASED_VALUES_MAX: Final = 1_000_000
"""Maximum number of values that YAML aliases may expand to.

Nested aliases can produce billions of values from a few lines. A typical policy has about 50.
"""
VALUE_CHARACTERS: Final = 100
"""Number of characters in a string that count as one extra value towards the limit on the expansion of YAML aliases."""

TEMPLATE: Final = re.compile(r"\{\{|\{%|\$\{")
TYPOGRAPHIC: Final = re.compile(r"(?<!\w)[\u2010-\u2015\u2018-\u201f\u2212«»]|[\u201c-\u201f«»]")
TYPOGRAPHIC_REMEDY: Final = "type plain quotes and hyphens instead; word processors and web pages replace them"

_PARSER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
"""The C parser is preferred, because only it accepts a tab as whitespace within a line, as kubectl does."""
_TEXT_TAG: Final = "tag:yaml.org,2002:str"
_NULLS: Final = ("", "~", "null", "Null", "NULL")
_SPACES: Final = r"[\xa0\u2000-\u200a\u202f\u3000]"
_KUBECTL_SUMMARY: Final = re.compile(
    r"(NAMESPACE +)?NAME +(POD-SELECTOR|TIER|AGE)|Name: +\S+\nNamespace: |networkpolicy\.networking\.k8s\.io/"
)
_LEFTOVERS: Final = (
    (re.compile(r"\s*(```|~~~)"), "a Markdown fence", "keep only the lines between the fences"),
    (re.compile(r"(<{7}|={7}|>{7})( |$)"), "the marker of a merge conflict", "resolve the conflict"),
    (
        re.compile(r"([\w@.:~/-]*[$#] )?(sudo )?(cat|tee|echo|weavemesh|kubectl) [^:]|EOF\s*$"),
        "part of a shell command",
        "keep only the content of the file",
    ),
)
"""Lines that come along when a file is copied or merged, each with its description and remedy."""


class Table(dict[str, Any]):
    """A parsed mapping that records the line number of each key, and any duplicate keys."""

    def __init__(self) -> None:
        self.lines: dict[str, int] = {}
        """Line number of each key. Empty for JSON."""
        self.repeated: list[str] = []
        """Keys that occur more than once with different values. The last value wins."""

    def add(self, key: str, value: Any) -> None:
        """Set a key, and record it in `repeated` if it already has a different value."""
        if self.get(key, value) != value:
            self.repeated.append(key)
        self[key] = value

    def only(self, *keys: str) -> "Table":
        """Return a copy of this mapping that contains only the keys in `keys`."""
        part = Table()
        part.update({key: self[key] for key in keys if key in self})
        part.lines, part.repeated = self.lines, [key for key in self.repeated if key in keys]
        return part


class Unquoted(str):
    """An unquoted YAML scalar, which is read as a number where a number is expected and as text elsewhere."""


class Tagged(Unquoted):
    """The rest of a scalar that begins with an unquoted `!`, which YAML takes for a tag."""


def parse(text: str, *, name: str, command: str) -> list[Any]:
    """Return the documents in `text`. Raises UserError if it is neither valid YAML nor valid JSON.

    `name` and `command` identify the file and the command that reads it in error messages.
    """
    if _KUBECTL_SUMMARY.match(text.lstrip()):
        raise UserError(
            f"{name} is a summary from kubectl, which lacks the complete policies",
            remedy="save them with `kubectl get networkpolicy -o yaml`",
        )
    text = _without_invisible(text)
    try:
        try:
            return list(_json_documents(text))
        except json.JSONDecodeError as error:
            not_json = error
        return list(yaml.load_all(text, _Loader))
    except (RecursionError, ValueError) as error:
        raise too_deep(name) from error
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, text.find(chr(error.character))) + 1
        raise UserError(
            f"{name} has the control character U+{error.character:04X} in line {line}",
            remedy="remove it; if it is a terminal colour code, save the file without colours",
        ) from error
    except yaml.MarkedYAMLError as error:
        if re.match(r'\s*(\[\s*)?\{\s*"', text) and "\n---" not in text:
            raise _explained(text, name, "JSON", not_json.msg.removesuffix(" at"), not_json.lineno, command) from error
        problem = error.problem
        if error.context_mark is not None and error.context_mark.line != error.problem_mark.line:
            problem = f"{error.context} from line {error.context_mark.line + 1}, {problem}"
        raise _explained(text, name, "YAML", problem, error.problem_mark.line + 1, command) from error


def template_remedy(command: str) -> str:
    """Return the remedy for passing a file with unexpanded template placeholders to `command`."""
    return f"fill it in first: for a Helm chart, run `helm template CHART | {command} -`; for ${{…}}, use envsubst"


def too_deep(name: str) -> UserError:
    """Return the error for a file that exceeds Python's limit on recursion or on integer size."""
    return UserError(f"{name} is nested too deeply, or has a huge number", remedy="check that this is the right file")


def _without_invisible(text: str) -> str:
    """Normalize invisible characters, such as special spaces from web pages and tabs on otherwise empty lines."""
    text = re.sub(r"[\u200b\u2060\ufeff]", "", text)
    text = re.sub(rf"(?<!\w){_SPACES}|{_SPACES}(?!\w)", " ", text)
    text = re.sub(r"(?m)^[ \t]+(?=#|$)", lambda blanks: blanks[0].expandtabs(), text)
    return text.replace("\n---#", "\n--- #")


def _json_documents(text: str) -> Iterator[Any]:
    """Yield each document from a sequence of concatenated JSON documents."""

    def table(pairs: list[tuple[str, Any]]) -> Table:
        made = Table()
        for key, value in pairs:
            made.add(key, value)
        return made

    decoder, start, end = json.JSONDecoder(object_pairs_hook=table), re.compile(r"\S"), 0
    while opening := start.search(text, end):
        document, end = decoder.raw_decode(text, opening.start())
        yield document


class _Loader(Composer, BaseConstructor, BaseResolver):  # type: ignore[misc]
    """A YAML loader that ignores type tags and produces only None, strings, lists and `Table` objects."""

    def __init__(self, text: str) -> None:
        Composer.__init__(self)
        BaseConstructor.__init__(self)
        BaseResolver.__init__(self)
        parser = _PARSER(text)
        self.check_event, self.peek_event, self.get_event = parser.check_event, parser.peek_event, parser.get_event
        self.dispose = parser.dispose
        self._anchors: dict[str, tuple[yaml.Node, int]] = {}
        """The node of each anchor, and the number of values that it expands to."""
        self._written = self._aliased = 0

    def compose_node(self, parent: yaml.Node | None, index: object) -> yaml.Node:
        """Compose the next YAML node.

        This override tracks anchors itself, so that it can limit how far aliases expand and let an anchor name be
        redefined.
        """
        event, before = self.peek_event(), self._written + self._aliased
        if isinstance(event, yaml.AliasEvent):
            return self._alias(self.get_event())
        anchor, event.anchor = event.anchor, None
        # The composer would discard the tag of `! text`.
        if isinstance(event, yaml.ScalarEvent) and event.tag == "!" and not event.style:
            event.tag = "!!"
        self._written += 1 + len(getattr(event, "value", "")) // VALUE_CHARACTERS
        node = super().compose_node(parent, index)
        if anchor is not None:
            self._anchors[anchor] = node, self._written + self._aliased - before
        return node

    def _alias(self, event: yaml.AliasEvent) -> yaml.Node:
        if event.anchor not in self._anchors:
            raise _invalid(f"*{event.anchor} has no anchor before it", event)
        node, size = self._anchors[event.anchor]
        self._aliased += size
        if self._aliased > ALIASED_VALUES_MAX:
            raise _invalid(f"its aliases expand to more than {ALIASED_VALUES_MAX} values", event)
        return node

    def resolve(self, kind: type, _value: str | None, implicit: Any) -> str:
        """Return the tag for an untagged node. Only quoted and block scalars are known to be strings."""
        return _TEXT_TAG if kind is yaml.ScalarNode and implicit[1] else "?"

    def construct_scalar(self, node: yaml.ScalarNode) -> str | None:
        if node.tag == _TEXT_TAG:
            return str(node.value)
        if node.tag.startswith("!"):
            return Tagged(node.value)
        return None if node.value in _NULLS else Unquoted(node.value)

    def construct_mapping(self, node: yaml.MappingNode) -> Table:
        table, merged = Table(), []
        for key, value_node in node.value:
            value = self.construct_object(value_node)
            if not isinstance(key, yaml.ScalarNode):
                raise _invalid("a key is not a string", key)
            if key.value == "<<" and not (key.tag == _TEXT_TAG and isinstance(value, str)):
                sources = value if isinstance(value, list) else [value]
                if not all(isinstance(source, Table) for source in sources):
                    raise _invalid("<< needs a mapping or a list of mappings", key)
                merged += sources
            else:
                table.add(key.value, value)
                table.lines[key.value] = key.start_mark.line + 1
        for source in merged:
            for name in [name for name in source if name not in table]:
                table[name], table.lines[name] = source[name], source.lines[name]
        return table


def _invalid(problem: str, place: yaml.Event | yaml.Node) -> Any:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=place.start_mark)


def _leftover(numbered: list[tuple[int, str]], name: str) -> UserError | None:
    for number, content in numbered:
        for pattern, what, remedy in _LEFTOVERS:
            if pattern.match(content):
                return UserError(f"{name} has {what} in line {number}", remedy=remedy)
    return None


def _explained(text: str, name: str, language: str, problem: str, line: int, command: str) -> UserError:
    """Return the error for a syntax problem, searching earlier lines of the same document for the likely cause."""
    lines = text.split("\n")[:line]
    first = max((number for number, content in enumerate(lines[:-1], 1) if content.startswith("---")), default=0)
    numbered = [
        (number, re.sub(r"(^|\s)#.*", "", content)) for number, content in enumerate(lines, 1) if number > first
    ]
    if error := _leftover(numbered, name):
        return error
    for number, content in numbered:
        if TEMPLATE.search(content):
            return UserError(f"{name} is a template: line {number} has a placeholder", remedy=template_remedy(command))
    for number, content in numbered:
        if language == "YAML" and number >= line - 1 and re.match(r"[ -]*\t", content):
            return UserError(f"{name} is indented with a tab in line {number}", remedy="YAML needs spaces there")
        if content.lstrip().startswith(("//", "/*")):
            return UserError(f"{name} has a comment with / in line {number}", remedy="remove it, or begin it with #")
        if character := TYPOGRAPHIC.search(content):
            return UserError(f"{name} has the character {character[0]} in line {number}", remedy=TYPOGRAPHIC_REMEDY)
        if number == line and language == "YAML" and (negated := re.search(r"[\[,]\s*(![\w./:=-]+)", content)):
            return UserError(f"{name} has ! without quotes in line {line}", remedy=f'write "{negated[1]}"')
        if number == line and re.search(r"\bto:\s+domain:\s", content):
            return UserError(f"{name} has a space after `domain:` in line {line}", remedy="remove it")
    return UserError(f"{name} is not valid {language}: {printable(problem)} in line {line}", remedy="correct it")
