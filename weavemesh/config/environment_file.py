"""Parses, checks and edits text in the format of EnvironmentFile= in systemd.exec(5). This module does no I/O.

A line may hold the cluster secret, so findings never quote a line or a value.
"""

import re
from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping
from itertools import islice
from typing import Final

from msgspec import Struct

from weavemesh.config.variables import KNOWN, is_unknown, lacks_prefix, likely_intended

_ASSIGNMENT: Final = re.compile(
    r"^[^\S\n]*(?P<export>export[^\S\n]+(?=WEAVEMESH_))?(?P<name>\w+)[^\S\n]*=[^\S\n]*"
    r"""(?:'(?P<single>[^']*)'|"(?P<double>(?:\\.|[^"\\])*)")?[ \t]*(?P<plain>(?:\\.|[^\n\\])*)""",
    re.MULTILINE | re.DOTALL,
)
"""Matches NAME=VALUE. The value has a part in single or double quotes, and an unquoted part."""

_CHECKED_MAX: Final = 500
"""Maximum number of assignments, and of other lines, to find fault with. There are far fewer options."""
_SECRETS: Final = ("WEAVEMESH_SECRET", "WEAVEMESH_PROXY_PASSWORD")
_COMMENT: Final = re.compile(r"(?:^|\s)#")
_COMMENT_AFTER_NICKNAME: Final = re.compile(r"\s#|^#\s")
"""A nickname may begin with "#", but cannot contain a blank."""
_TYPOGRAPHIC_QUOTES: Final = ("\u2018", "\u201c", "\u201e")


class Finding(Struct, frozen=True, kw_only=True):
    """Something that is wrong in one line."""

    line: int
    name: str = ""
    """The variable that the line sets, if any."""
    what: str
    """The predicate of a sentence whose subject is the line."""
    remedy: str
    is_harmless: bool = False
    """True if weavemesh most likely reads what was meant, although systemd or a shell would read something else."""


def parse(text: str) -> dict[str, str]:
    """Return the variables that the text sets. The last of several assignments to one variable wins."""
    return {match["name"]: _value(match) for match in _ASSIGNMENT.finditer(text)}


def _value(match: re.Match[str]) -> str:
    double = re.sub(r'\\\n|\\(["\\`$])', r"\1", match["double"] or "")
    plain, _ = _split_comment(match)
    return (match["single"] or "") + double + re.sub(r"\\\n|\\(.)", r"\1", plain.rstrip())


def _is_quoted(match: re.Match[str]) -> bool:
    return match["single"] is not None or match["double"] is not None


def _split_comment(match: re.Match[str]) -> tuple[str, str]:
    """Return the unquoted part of the value, and the comment after it.

    systemd treats such a comment as part of the value. So do we in a secret, which may really contain "#".
    """
    plain = match["plain"]
    is_nickname = match["name"] == "WEAVEMESH_NICKNAME" and not _is_quoted(match)
    start = (_COMMENT_AFTER_NICKNAME if is_nickname else _COMMENT).search(plain)
    if start is None or match["name"] in _SECRETS:
        return plain, ""
    return plain[: start.start()], plain[start.start() :].strip()


def _swallows_lines(match: re.Match[str]) -> bool:
    """Return whether an open quote or a backslash has made a later assignment or comment part of the value."""
    return re.search(r"\n[^\S\n]*+(#|(export\s+)?WEAVEMESH_\w+\s*=)", match[0]) is not None


def findings(text: str) -> list[Finding]:
    """Return all that is wrong with the syntax and the names, in the order of the lines. Values are not checked."""
    line_ends = [match.start() for match in re.finditer("\n", text)]
    assignments = [(bisect_left(line_ends, match.start()) + 1, match) for match in _ASSIGNMENT.finditer(text)]
    winners = {match["name"]: (line, _value(match)) for line, match in assignments}
    found = list(islice(_other_lines(text), _CHECKED_MAX))
    for line, match in assignments[:_CHECKED_MAX]:
        name = match["name"]
        problems = list(_wrong_name(name) or _wrong_syntax(match))
        last_line, last_value = winners[name]
        if name in KNOWN and line != last_line:
            what = f"has no effect, because line {last_line} sets it again"
            problems.append((what, "remove one of the two lines", _value(match) == last_value))
        found += (
            Finding(line=line, name=name, what=what, remedy=remedy, is_harmless=is_harmless)
            for what, remedy, is_harmless in problems
        )
    return sorted(found, key=lambda finding: finding.line)


def _other_lines(text: str) -> Iterator[Finding]:
    rest = _ASSIGNMENT.sub(lambda match: "\n" * match[0].count("\n"), text)
    for number, line in enumerate(rest.split("\n"), 1):
        if line.strip() and not line.lstrip().startswith(("#", ";")):
            yield Finding(
                line=number,
                what="has no effect, because it is not NAME=VALUE",
                remedy='write it like WEAVEMESH_TARGETS="host1 host2", or begin it with #',
            )


def _wrong_name(name: str) -> list[tuple[str, str, bool]]:
    intended = likely_intended(name) if is_unknown(name) else lacks_prefix(name)
    if not (intended or is_unknown(name)):
        return []
    remedy = f"write {intended}, or remove the line" if intended else "remove the line"
    return [("has no effect, because this release has no such option", remedy, False)]


def _wrong_syntax(match: re.Match[str]) -> Iterator[tuple[str, str, bool]]:
    """Yield what is wrong with an assignment, its remedy, and whether it is harmless."""
    plain, comment = _split_comment(match)
    is_secret = match["name"] in _SECRETS
    if _swallows_lines(match):
        yield "takes in the lines after it", "close its quote, or remove the backslash at its end", False
    elif not _is_quoted(match) and plain.startswith(("'", '"')):
        yield "has an unclosed quote", "close it", False
    if match["name"] not in KNOWN:
        return
    if plain.startswith(_TYPOGRAPHIC_QUOTES):
        yield "has typographic quotes, which become part of the value", 'write " instead', is_secret
    if match["export"]:
        yield "begins with `export`, which weavemesh accepts but systemd does not", "remove that word", True
    if comment:
        yield "ends with a comment, which weavemesh ignores but systemd does not", "give it a line of its own", True
    elif is_secret and _COMMENT.search(plain):
        yield "contains a #, which is part of the secret", "if it begins a comment, give that a line of its own", True
    if match["name"].endswith(("_FILE", "_DIR")) and _value(match)[:1] not in ("", "/"):
        yield "has a relative path, which depends on the working directory", "write the absolute path", True
    if not is_secret and re.search(r"(?<!\\)[$`]", (match["double"] or "") + plain):
        yield "contains $ or `, which is not expanded", "write the value itself", True


def edited(text: str, values: Mapping[str, str], *, removed: Collection[str] = ()) -> str:
    """Return the text in which `values` are set and the variables in `removed` are not.

    A new value takes the place of the old one. Comments and all other lines are preserved.
    """
    pending = dict(values)
    done, position = "", 0
    while match := _ASSIGNMENT.search(text, position):
        name = match["name"]
        if name not in values and name not in removed:
            done += text[position : match.end()]
            position = match.end()
            continue
        done += text[position : match.start()]
        if _swallows_lines(match):
            # Replace only the first line. The user did not mean the others to be part of the value.
            position = text.index("\n", match.start()) + 1
        else:
            position = match.end() + 1
            done += _leftover(match)
        if name in pending:
            done += _assignment(name, pending.pop(name))
    done += text[position:]
    if done and not done.endswith("\n"):
        done += "\n"
    return done + "".join(_assignment(name, value) for name, value in pending.items())


def _leftover(match: re.Match[str]) -> str:
    """Return what a line has besides its assignment, as a line of its own: a second assignment, or a comment."""
    second = re.search(r"(?<=[\s;])WEAVEMESH_\w+=.*", match["plain"]) or re.match(r"WEAVEMESH_\w+=.*", match["plain"])
    plain, comment = _split_comment(match)
    rest = second[0] if second and second.start() < len(plain) else comment
    return f"{rest}\n" if rest else ""


def _assignment(name: str, value: str) -> str:
    escaped = re.sub(r'["\\`$]', r"\\\g<0>", value)
    return f'{name}="{escaped}"\n'
