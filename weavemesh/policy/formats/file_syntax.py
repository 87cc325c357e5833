"""Parses YAML or JSON as kubectl does, and explains syntax errors. This module does no I/O.

PyYAML's safe loader rejects input that kubectl accepts, such as unknown tags and reused anchor names. It also turns
labels into dates and booleans, and discards line numbers. This module therefore has its own loader, which also
stops at the first value beyond a limit.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import yaml

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.policy.formats.fields import SENTENCE_CHARACTERS_MAX

VALUES_MAX: Final = 250_000
"""Maximum number of keys and values in all files of one command, with YAML aliases expanded.

Nested aliases can produce billions of values from a few lines. A typical policy has about 50, and a large rendered Helm
chart with its CustomResourceDefinitions about 150,000.
"""
DOCUMENT_VALUES_MAX: Final = 100_000
"""The same for one document. The largest valid mesh file has fewer, so a much larger one is not read to its end."""
VALUE_CHARACTERS: Final = 100
"""Number of characters in a string that count as one extra value towards VALUES_MAX."""
DEPTH_MAX: Final = 100
"""Maximum nesting of lists and mappings. A policy has about 10 levels, and a CustomResourceDefinition about 40."""
ONLY_POLICIES: Final = "give only the policies, and write one policy in place of several similar ones"

TEMPLATE: Final = re.compile(r"\{\{|\{%|\$\{")
TYPOGRAPHIC: Final = re.compile(r"(?<!\w)[\u2010-\u2015\u2018-\u201f\u2212«»]|[\u201c-\u201f«»]")
TYPOGRAPHIC_REMEDY: Final = "type plain quotes and hyphens instead; word processors and web pages replace them"

_PARSER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
"""The C parser is preferred, because only it accepts a tab as whitespace within a line, as kubectl does."""
_WRONG_FILE: Final = "check that this is the right file"
_TEXT_TAG: Final = "tag:yaml.org,2002:str"
_JSON_TOKEN: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[][{},:]')
_TAG_DIRECTIVE: Final = re.compile(r"%TAG(?<![^\n\x85\u2028\u2029]%TAG)")
_EXPLAINED_LINES_MAX: Final = 5000
"""Number of lines before a syntax error that are searched for its cause."""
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

    __slots__ = ("lines", "repeated")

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

    __slots__ = ()


class Tagged(Unquoted):
    """The rest of a scalar that begins with an unquoted `!`, which YAML takes for a tag."""

    __slots__ = ()


class Budget:
    """Counts the values in the files of one command."""

    def __init__(self) -> None:
        self.values = self.values_max = 0

    def begin_document(self) -> None:
        self.values_max = min(self.values + DOCUMENT_VALUES_MAX, VALUES_MAX)

    @property
    def limit(self) -> str:
        """The limit that the current document reaches first."""
        if self.values_max == VALUES_MAX:
            return f"{VALUES_MAX:,} keys and values in all files"
        return f"{DOCUMENT_VALUES_MAX:,} keys and values in one document"

    def exceeded(self, name: str) -> UserError:
        return UserError(f"{name} is too large: there are more than {self.limit}", remedy=ONLY_POLICIES)


def parse(text: str, *, name: str, command: str, budget: Budget) -> list[Any]:
    """Return the documents in `text`. Raises UserError if it is neither valid YAML nor valid JSON, or exceeds a limit.

    `name` and `command` identify the file and the command that reads it in error messages.
    """
    if _KUBECTL_SUMMARY.match(text.lstrip()):
        raise UserError(
            f"{name} is a summary from kubectl, which lacks the complete policies",
            remedy="save them with `kubectl get networkpolicy -o yaml`",
        )
    text, before = _without_invisible(text), budget.values
    try:
        try:
            return _json_documents(text, name=name, budget=budget)
        except json.JSONDecodeError as error:
            not_json, budget.values = error, before
        # As in kubectl. The parser's time grows with the square of the number of these directives.
        if _TAG_DIRECTIVE.search(text):
            raise UserError(f"{name} has a %TAG directive", remedy="remove it")
        return list(_Loader(text, name=name, budget=budget).documents())
    except RecursionError as error:
        raise too_deep(name) from error
    except ValueError as error:
        raise UserError(f"{name} has a number with thousands of digits", remedy=_WRONG_FILE) from error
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
    return UserError(f"{name} is nested too deeply, with more than {DEPTH_MAX} levels", remedy=_WRONG_FILE)


def _without_invisible(text: str) -> str:
    """Normalize invisible characters, such as special spaces from web pages and tabs on otherwise empty lines."""
    if not text.isascii():
        text = re.sub(r"[\u200b\u2060\ufeff]", "", text)
        text = re.sub(rf"{_SPACES}(?:(?<!\w.)|(?!\w))", " ", text)
    if "\t" in text:
        text = re.sub(r"(?m)^ *+\t[ \t]*+(?=#|$)", lambda blanks: blanks[0].expandtabs(), text)
    return text.replace("\n---#", "\n--- #")


def _json_documents(text: str, *, name: str, budget: Budget) -> list[Any]:
    """Return the documents in a sequence of concatenated JSON documents."""

    def table(pairs: list[tuple[str, Any]]) -> Table:
        made = Table()
        for key, value in pairs:
            made.add(key, value)
        return made

    decoder, start, end = json.JSONDecoder(object_pairs_hook=table), re.compile(r"\S"), 0
    documents = []
    while opening := start.search(text, end):
        _count_json(text, opening.start(), name=name, budget=budget)
        document, end = decoder.raw_decode(text, opening.start())
        documents.append(document)
    return documents


def _count_json(text: str, start: int, *, name: str, budget: Budget) -> None:
    """Count the values of the JSON document at `start`, and raise UserError if they are too many or too deep.

    The decoder itself cannot be stopped before it has built all of them.
    """
    budget.begin_document()
    budget.values += 1
    depth = 0
    for token in _JSON_TOKEN.finditer(text, start) if text[start] in "[{" else ():
        if (character := text[token.start()]) in "]}":
            depth -= 1
        elif character != '"':
            budget.values += 1
            depth += character in "[{"
        if depth > DEPTH_MAX:
            raise too_deep(name)
        if not depth or budget.values > budget.values_max:
            break
    if budget.values > budget.values_max:
        raise budget.exceeded(name)


class _Anchor(NamedTuple):
    event: Any
    value: Any
    size: int
    """The number of values that an alias of it expands to."""


class _Loader:
    """A YAML loader that ignores type tags and produces only None, strings, lists and `Table` objects."""

    def __init__(self, text: str, *, name: str, budget: Budget) -> None:
        self._next_event = _PARSER(text).get_event
        self._name, self._budget = name, budget
        self._anchors: dict[str, _Anchor] = {}

    def documents(self) -> Iterator[Any]:
        while event := self._next_event():
            if isinstance(event, yaml.NodeEvent):
                self._budget.begin_document()
                yield self._value(event, depth=0)

    def _value(self, event: Any, *, depth: int) -> Any:
        """Return the value that begins with `event`."""
        kind, budget = type(event), self._budget
        if kind is yaml.AliasEvent:
            return self._alias(event)
        if depth > DEPTH_MAX:
            raise too_deep(self._name)
        before = budget.values
        budget.values += 1 + len(event.value) // VALUE_CHARACTERS if kind is yaml.ScalarEvent else 1
        if budget.values > budget.values_max:
            raise budget.exceeded(self._name)
        value: Any
        if kind is yaml.ScalarEvent:
            value = _scalar(event)
        elif kind is yaml.MappingStartEvent:
            value = self._mapping(depth + 1)
        else:
            value = []
            while type(item := self._next_event()) is not yaml.SequenceEndEvent:
                value.append(self._value(item, depth=depth + 1))
        if event.anchor is not None:
            self._anchors[event.anchor] = _Anchor(event, value, budget.values - before)
        return value

    def _alias(self, event: Any) -> Any:
        if (anchor := self._anchors.get(event.anchor)) is None:
            raise _invalid(f"*{event.anchor} has no anchor before it", event)
        self._budget.values += anchor.size
        if self._budget.values > self._budget.values_max:
            raise UserError(
                f"{self._name} is too large: its aliases expand to more than {self._budget.limit}, in line "
                f"{event.start_mark.line + 1}",
                remedy="repeat less, and write one policy in place of several similar ones",
            )
        return anchor.value

    def _mapping(self, depth: int) -> Table:
        table, merged = Table(), []
        while type(key := self._next_event()) is not yaml.MappingEndEvent:
            is_quoted = type(self._value(key, depth=depth)) is str
            written = self._anchors[key.anchor].event if type(key) is yaml.AliasEvent else key
            if type(written) is not yaml.ScalarEvent:
                raise _invalid("a key is not a string", key)
            value = self._value(self._next_event(), depth=depth)
            if written.value == "<<" and not (is_quoted and isinstance(value, str)):
                sources = value if isinstance(value, list) else [value]
                if not all(isinstance(source, Table) for source in sources):
                    raise _invalid("<< needs a mapping or a list of mappings", key)
                merged += sources
            else:
                table.add(written.value, value)
                table.lines[written.value] = key.start_mark.line + 1
        for source in merged:
            self._budget.values += len(source)
            if self._budget.values > self._budget.values_max:
                raise self._budget.exceeded(self._name)
            for name in [name for name in source if name not in table]:
                table[name], table.lines[name] = source[name], source.lines[name]
        return table


def _scalar(event: Any) -> str | None:
    """Return the value of a scalar. Only quoted and block scalars are known to be strings."""
    tag = event.tag
    if tag == _TEXT_TAG or (tag is None and event.style):
        return str(event.value)
    if tag and tag.startswith("!") and not (tag == "!" and event.style):
        return Tagged(event.value)
    return None if event.value in _NULLS else Unquoted(event.value)


def _invalid(problem: str, place: Any) -> Any:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=place.start_mark)


def _leftover(numbered: list[tuple[int, str]], name: str) -> UserError | None:
    for number, content in numbered:
        for pattern, what, remedy in _LEFTOVERS:
            if pattern.match(content):
                return UserError(f"{name} has {what} in line {number}", remedy=remedy)
    return None


def _explained(text: str, name: str, language: str, problem: str, line: int, command: str) -> UserError:
    """Return the error for a syntax problem, searching earlier lines of the same document for the likely cause."""
    skipped = max(line - _EXPLAINED_LINES_MAX, 0)
    lines = list(enumerate(text.split("\n", line)[skipped:line], skipped + 1))
    first = max((number for number, content in lines[:-1] if content.startswith("---")), default=0)
    numbered = [(number, re.sub(r"(^|\s)#.*", "", content)) for number, content in lines if number > first]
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
    return UserError(
        f"{name} is not valid {language}: {printable(problem[:SENTENCE_CHARACTERS_MAX])} in line {line}",
        remedy="correct it",
    )
