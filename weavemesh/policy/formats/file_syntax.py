"""Parses a file of YAML or JSON as kubectl does, and says why it cannot. Pure.

PyYAML's safe loader refuses much that kubectl reads, such as an unknown tag or a second anchor of the same name. It
also turns labels into dates and booleans, and forgets the lines. So this module has a loader of its own.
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
"""Aliases of aliases can make billions of values from a few lines. A usual policy has fifty."""
VALUE_CHARACTERS: Final = 100
"""A long text counts as one value for so many characters."""

TEMPLATE: Final = re.compile(r"\{\{|\{%|\$\{")
TYPOGRAPHIC: Final = re.compile(r"(?<!\w)[\u2010-\u2015\u2018-\u201f\u2212«»]|[\u201c-\u201f«»]")
TYPOGRAPHIC_REMEDY: Final = "type plain quotes and hyphens instead; word processors and web pages replace them"

_PARSER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
"""Only the one in C takes a tab for a space within a line, as kubectl does."""
_TEXT_TAG: Final = "tag:yaml.org,2002:str"
_NULLS: Final = ("", "~", "null", "Null", "NULL")
_SPACES: Final = r"[\xa0\u2000-\u200a\u202f\u3000]"
_KUBECTL_SUMMARY: Final = re.compile(
    r"(NAMESPACE +)?NAME +(POD-SELECTOR|TIER|AGE)|Name: +\S+\nNamespace: |networkpolicy\.networking\.k8s\.io/"
)


class Table(dict[str, Any]):
    """A mapping that knows where its keys are."""

    def __init__(self) -> None:
        self.lines: dict[str, int] = {}
        """Empty for JSON."""
        self.repeated: list[str] = []
        """Keys that have several different values. The last one counts."""

    def add(self, key: str, value: Any) -> None:
        """Add a key that is written in this mapping."""
        if self.get(key, value) != value:
            self.repeated.append(key)
        self[key] = value

    def only(self, *keys: str) -> "Table":
        """Return a copy with only these keys."""
        part = Table()
        part.update({key: self[key] for key in keys if key in self})
        part.lines, part.repeated = self.lines, [key for key in self.repeated if key in keys]
        return part


class Unquoted(str):
    """A scalar of YAML that is a number where a number is expected, and text elsewhere."""


def parse(text: str, *, name: str, command: str) -> list[Any]:
    """The documents in the file of this name. `command` is the one that reads it. Raises UserError."""
    if _KUBECTL_SUMMARY.match(text.lstrip()):
        raise UserError(
            f"{name} is what kubectl prints for people, without the complete policies",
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
            remedy="remove it; if it is from the colours of a terminal, write the file without them",
        ) from error
    except yaml.MarkedYAMLError as error:
        if re.match(r'\s*(\[\s*)?\{\s*"', text) and "\n---" not in text:
            raise _explained(text, name, "JSON", not_json.msg.removesuffix(" at"), not_json.lineno, command) from error
        problem = error.problem
        if error.context_mark is not None and error.context_mark.line != error.problem_mark.line:
            problem = f"{error.context} from line {error.context_mark.line + 1}, {problem}"
        raise _explained(text, name, "YAML", problem, error.problem_mark.line + 1, command) from error


def template_remedy(command: str) -> str:
    """The remedy for a file with placeholders, which was given to this command."""
    return f"fill it in first: for a Helm chart, run `helm template CHART | {command} -`; for ${{…}}, use envsubst"


def too_deep(name: str) -> UserError:
    """The error for a file that exceeds a limit of Python."""
    return UserError(f"{name} is nested too deeply, or has a huge number", remedy="check that this is the right file")


def _without_invisible(text: str) -> str:
    """The text as it looks. Copies from web pages have other spaces, and editors indent empty lines with tabs."""
    text = re.sub(r"[\u200b\u2060\ufeff]", "", text)
    text = re.sub(rf"(?<!\w){_SPACES}|{_SPACES}(?!\w)", " ", text)
    text = re.sub(r"(?m)^[ \t]+(?=#|$)", lambda blanks: blanks[0].expandtabs(), text)
    return text.replace("\n---#", "\n--- #")


def _json_documents(text: str) -> Iterator[Any]:
    """Several documents simply follow each other."""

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
    """Makes only None, text, lists and `Table`s, whatever the tags say."""

    def __init__(self, text: str) -> None:
        Composer.__init__(self)
        BaseConstructor.__init__(self)
        BaseResolver.__init__(self)
        parser = _PARSER(text)
        self.check_event, self.peek_event, self.get_event = parser.check_event, parser.peek_event, parser.get_event
        self.dispose = parser.dispose
        self._anchors: dict[str, tuple[yaml.Node, int]] = {}
        """The node of each, and the number of values in it."""
        self._written = self._aliased = 0

    def compose_node(self, parent: yaml.Node | None, index: object) -> yaml.Node:
        """Keeps the anchors itself, so that aliases have a limit and a name can be used again."""
        event, before = self.peek_event(), self._written + self._aliased
        if isinstance(event, yaml.AliasEvent):
            return self._alias(self.get_event())
        anchor, event.anchor = event.anchor, None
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
            raise _invalid(f"its aliases make more than {ALIASED_VALUES_MAX} values", event)
        return node

    def resolve(self, kind: type, _value: str | None, implicit: Any) -> str:
        """The tag of a node that has none. Only a scalar in quotes or in a block is certainly text."""
        return _TEXT_TAG if kind is yaml.ScalarNode and implicit[1] else "?"

    def construct_scalar(self, node: yaml.ScalarNode) -> str | None:
        if node.tag == _TEXT_TAG:
            return str(node.value)
        return None if node.value in _NULLS else Unquoted(node.value)

    def construct_mapping(self, node: yaml.MappingNode) -> Table:
        table, merged = Table(), []
        for key, value_node in node.value:
            value = self.construct_object(value_node)
            if not isinstance(key, yaml.ScalarNode):
                raise _invalid("a key is not text", key)
            if key.value == "<<":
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


def _explained(text: str, name: str, language: str, problem: str, line: int, command: str) -> UserError:
    """The error for a problem of syntax. Its cause is often in an earlier line of the same document."""
    lines = text.split("\n")[:line]
    first = max((number for number, content in enumerate(lines[:-1], 1) if content.startswith("---")), default=0)
    numbered = [
        (number, re.sub(r"(^|\s)#.*", "", content)) for number, content in enumerate(lines, 1) if number > first
    ]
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
        if number == line and re.search(r"\bto:\s+domain:\s", content):
            return UserError(f"{name} has a space after `domain:` in line {line}", remedy="remove it")
    return UserError(f"{name} is not valid {language}: {printable(problem)} in line {line}", remedy="correct it")
