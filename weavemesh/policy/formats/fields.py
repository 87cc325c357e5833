"""Validates the fields of user-written policies, and explains errors in plain words. This module does no I/O."""

import re
from ipaddress import ip_network
from typing import Final, TypeVar

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.types import IPNetwork
from weavemesh.policy.domains.patterns import plain_name

T = TypeVar("T")

SENTENCE_CHARACTERS_MAX: Final = 500

_WORDS: Final = {
    "str": "text",
    "int": "a number",
    "array": "a list",
    "object": "a mapping",
    "null": "empty",
    "float": "a number",
    "bool": "true or false",
}
_CHOICES: Final = {
    "protocol": "TCP, UDP or SCTP",
    "operator": "In, NotIn, Exists or DoesNotExist",
    "policyTypes": "Ingress or Egress",
    "action": "Accept, Deny or Pass",
    "tier": "Admin or Baseline",
    "in": "any, none or a list of rules",
    "out": "any, none or a list of rules",
    "ports": "it like tcp/80, udp/53 or tcp/5000-5999",
}
_SHORT_FORM_REMEDIES: Final = {
    ("for", "object"): "write the label as text, like `for: app=db`",
    ("for", "array"): 'write one selector, like `for: "app in (db, web)"`',
    ("for", "null"): "write a selector, like `for: app=db`, or `for: any` for all containers",
    ("in", "null"): "write `in: none` to allow nothing, or a list of rules",
    ("out", "null"): "write `out: none` to allow nothing, or a list of rules",
    ("in", "object"): "write a list of rules, like `in: [{from: app=web}]`",
    ("out", "object"): "write a list of rules, like `out: [{to: app=db}]`",
    ("from", "null"): "write a peer, like `from: app=web`, or `from: any`",
    ("to", "null"): "write a peer, like `to: app=db`, or `to: any`",
    ("labels", "object"): "write the label as text, like `labels: app=web`",
    ("ports", "null"): "write a port, like `ports: tcp/80`, or remove `ports` to allow every port",
}
"""What to write in a field of the short form that has a value of the wrong type."""
_BRACKETS: Final = "put a list in brackets, like [a, b]"
_LABEL: Final = r"[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9])?"
DOMAIN_NAME = re.compile(rf"(\*\.)?({_LABEL}\.)+{_LABEL}")
"""Matches the domain names that ClusterNetworkPolicy accepts, with the label length limit of DNS."""
_DOMAIN_CHARACTERS_MAX: Final = 253
_PATH = re.compile(r" - at (?:`key` in )?`\$([^`]*)`$")
_WRONG_TYPE = re.compile(r"Expected `([^`]+)`, got `([^`]+)`")
_OUT_OF_RANGE = re.compile(r"Expected `\w+`(?: of length)? (<=|>=) (\d+)")
_UNKNOWN_FIELD = re.compile(r"Object contains unknown field (`[^`]+`)")
_MISSING_FIELD = re.compile(r"Object missing required field (`[^`]+`)")


class PolicyInvalid(UserError):
    """Raised for a policy that cannot be used. The error names the field and the remedy."""

    def __init__(self, sentence: str, *, remedy: str, at: str = "") -> None:
        # The message can quote a policy from another host, so it is truncated and escaped.
        super().__init__(printable(sentence[:SENTENCE_CHARACTERS_MAX]), remedy=remedy)
        self.at = at
        """Path of the invalid field, such as `spec.ingress[0].from`. Empty if unknown."""


class InvalidValue(ValueError):
    """Raised by validation in `__post_init__`. It is a ValueError so that msgspec adds the field's path."""

    def __init__(self, sentence: str, *, remedy: str) -> None:
        super().__init__(sentence[:SENTENCE_CHARACTERS_MAX])
        self.remedy = remedy


def convert(document: object, kind: type[T], *, at: str = "") -> T:
    """Convert the part of a policy at path `at` to a struct. Raises PolicyInvalid if validation fails."""
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError as error:
        text = str(error)
        path = _PATH.search(text)
        at += path[1] if path else ""
        invalid = _explained(_PATH.sub("", text), at.removeprefix("."), cause=error.__cause__)
        unknown = _UNKNOWN_FIELD.match(text)
        invalid.at = f"{at}.{unknown[1].strip('`')}" if unknown else at
        raise invalid from error


def _explained(text: str, at: str, *, cause: BaseException | None) -> PolicyInvalid:
    """Translate msgspec's error message `text` into an error with a remedy."""
    subject = f"`{at}`" if at else "the document"
    choices = _CHOICES.get(re.sub(r"\[\d+\]$", "", at).rpartition(".")[2])
    if isinstance(cause, InvalidValue):
        return PolicyInvalid(f"{subject}: {cause}", remedy=cause.remedy)
    if words := _WRONG_TYPE.match(text):
        wanted = " or ".join(_WORDS.get(kind, kind) for kind in words[1].split(" | ") if kind != "null")
        can_be_quoted = "str" in words[1] and words[2] in ("int", "float", "bool")
        as_text = f"write {choices}" if choices else "put it in quotes"
        remedy = as_text if can_be_quoted else f"write {wanted} there"
        if at.startswith("policies."):
            remedy = _SHORT_FORM_REMEDIES.get((at.rpartition(".")[2], words[2]), remedy)
        return PolicyInvalid(f"{subject} is {_WORDS.get(words[2], words[2])}", remedy=remedy)
    if words := _OUT_OF_RANGE.match(text):
        size, bound = ("large", "most") if words[1] == "<=" else ("small", "least")
        return PolicyInvalid(f"{subject} is too {size}", remedy=f"the limit is at {bound} {words[2]}")
    if words := _UNKNOWN_FIELD.match(text):
        # Between braces, YAML reads the second item of a list without brackets as a field.
        remedy = _BRACKETS if re.search(r"[=:]|/\d", words[1]) else "correct its name or remove it"
        if words[1] in ("`host`", "`domain`") and re.search(r"\.(from|to)(\[\d+\])?$", at) and "policies." in at:
            remedy = f"write {words[1].strip('`')}:NAME, without a space after the colon"
        return PolicyInvalid(f"{subject} has an unknown field {words[1]}", remedy=remedy)
    if words := _MISSING_FIELD.match(text):
        return PolicyInvalid(f"{subject} has no field {words[1]}", remedy="add it")
    if text.startswith("Invalid enum value") and choices:
        return PolicyInvalid(f"{subject} is {text.removeprefix('Invalid enum value ')}", remedy=f"write {choices}")
    return PolicyInvalid(f"{subject}: {text}", remedy="correct it")


def refuse_list(text: str) -> None:
    """Raise InvalidValue if `text` is a list without brackets."""
    if "," in text:
        raise InvalidValue(f"{text!r} is read as a single value", remedy=_BRACKETS)


def network(text: str) -> IPNetwork:
    """Return the network without host bits. Raises InvalidValue if `text` is not a network."""
    try:
        return ip_network(text, strict=False)
    except ValueError:
        raise InvalidValue(f"{text!r} is not a network", remedy="write it like 10.0.0.0/8 or fd00::/8") from None


def domain(text: str) -> str:
    """Normalize a domain name or wildcard pattern for `model.Domains`. Raises InvalidValue if it is malformed."""
    name = plain_name(text)
    if not text.isascii():
        remedy = "write it in Punycode, like xn--bcher-kva.example"
    elif len(name) <= _DOMAIN_CHARACTERS_MAX and DOMAIN_NAME.fullmatch(name):
        return name
    elif "/" in name or ":" in name:
        remedy = "write only the name, like api.example.com; ports and networks have fields of their own"
    elif "*" in name:
        remedy = "write `*.` only at the start, followed by at least two labels, like *.example.com"
    else:
        remedy = "write the whole name, like api.example.com or *.example.com"
    raise InvalidValue(f"{text!r} is not a domain name", remedy=remedy)
