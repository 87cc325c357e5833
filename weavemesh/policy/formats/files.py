"""Extracts the policies from kubectl-style files, and prepares them for the agent. This module does no I/O.

Only the name and the rules of each policy are sent, so that agents of any release can parse the policies.
"""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from difflib import get_close_matches
from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from weavemesh.base import node_remedies
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged, printable
from weavemesh.base.own_pod import with_node_note
from weavemesh.mesh.directory.sizes import UNPACKED_BYTES_MAX
from weavemesh.policy.formats import file_syntax
from weavemesh.policy.formats.fields import SENTENCE_CHARACTERS_MAX, PolicyInvalid
from weavemesh.policy.formats.read import Written, count_exceptions, display_name, read, split, too_many_policies
from weavemesh.policy.formats.short_form import refuse_excepted_hosts
from weavemesh.policy.model import Policy

_KINDS: Final = ("NetworkPolicy", "ClusterNetworkPolicy")
_NUMBERS: Final = ("port", "ports", "endPort", "priority", "number", "start", "end")
"""Fields whose unquoted values are parsed as numbers."""
_NUMBER_MAX: Final = 10**18
"""Larger numbers are clamped to this one, because they parse as infinity or cannot be printed."""
_DOUBTFUL: Final = re.compile(r"[^\0-z]")
"""Finds a brace or a character beyond ASCII. Other texts need no further check."""
_SKIPPED_KINDS_MAX: Final = 50
_SELECTORS: Final = ("for", "from", "to", "labels")
_SPEC_FIELDS: Final = ("podSelector", "policyTypes", "ingress", "egress")
_OBJECT_FIELDS: Final = ("apiVersion", "kind", "metadata", "spec", "status")
_WRITE_A_POLICY: Final = "write a NetworkPolicy, a ClusterNetworkPolicy, or a `policies` section"


class PolicyFiles:
    """Collects the policies from the files of one `weavemesh policy apply` command."""

    command = "weavemesh policy apply"
    """The command to mention in remedies."""
    is_mesh_file = False
    bytes_max = UNPACKED_BYTES_MAX
    """Maximum size of the policies as JSON. What they are stored in is a little larger, and is checked again."""
    too_large = staticmethod(too_many_policies)

    def __init__(self) -> None:
        self.documents: list[dict[str, Any]] = []
        self.policies: list[Written] = []
        self._by_name: dict[str, tuple[object, str, int | None]] = {}
        """Each policy's fields, file and line, by policy name."""
        self._budget = file_syntax.Budget()
        self._bytes = self._exceptions = 0
        self._namespace = ""
        self._skipped: Counter[str] = Counter()
        self._warnings: list[str] = []
        self._file = ""

    def add(self, text: str, *, name: str) -> None:
        """Add the policies in `text`, the content of the file `name`. Raises UserError if the file is invalid."""
        self._file = name
        try:
            for table in self._objects(file_syntax.parse(text, name=name, command=self.command, budget=self._budget)):
                if (rest := self.take_sections(table)) and self._is_policy(rest):
                    self._add(rest)
        # Aliases can nest values more deeply than they are written.
        except RecursionError as error:
            raise file_syntax.too_deep(name) from error

    def error_in(self, policy: str, sentence: str, remedy: str) -> UserError:
        """Return an error that points to the file and the line in which a policy is written."""
        _, file, line = self._by_name[policy]
        return _error(file, line, sentence, printable(remedy))

    def take_sections(self, table: file_syntax.Table) -> file_syntax.Table:
        """Return the part of a parsed YAML or JSON object that defines policies.

        Raises UserError if the object has a section that only a mesh file may have, such as `routes`.
        """
        for name in (name for name in ("routes", "resolvers", "names") if name in table and "kind" not in table):
            remedy = with_node_note("apply the file to the whole mesh with `weavemesh apply`", node_remedies.MESH_FILE)
            raise self.error(f"`{name}` is a section of the mesh file", remedy, table.lines.get(name))
        return table

    def notes(self) -> Iterator[str]:
        """Yield a sentence for anything in the policy files that may surprise the user, such as objects that were
        skipped.
        """
        if self._skipped:
            kinds = abridged([f"{count} {kind}" for kind, count in self._skipped.items()], at_most=_SKIPPED_KINDS_MAX)
            yield printable(f"skipped objects that are not network policies: {kinds}")
        if self._namespace:
            yield printable(
                f"the policies of the namespace {self._namespace} apply to all containers, which have no namespace"
            )
        yield from self._warnings

    def _objects(self, document: Any, kind: str = "") -> Iterator[file_syntax.Table]:
        """Yield the objects in a document, flattening lists. `kind` is the default for list items that lack a kind."""
        if isinstance(document, list):
            for item in document:
                yield from self._objects(item, kind)
        elif isinstance(document, file_syntax.Table):
            self.check_keys(document)
            if kind:
                document.setdefault("kind", kind)
            own_kind = str(document.get("kind"))
            if own_kind.endswith("List") and ("items" in document or own_kind.removesuffix("List") in ("", *_KINDS)):
                yield from self._objects(document.get("items"), own_kind.removesuffix("List"))
            elif document:
                yield document
        elif document is not None:
            self._check_text(file_syntax.Unquoted(document), None)
            raise UserError(f"{self._file} has no network policies", remedy=_WRITE_A_POLICY)

    def _is_policy(self, table: file_syntax.Table) -> bool:
        """Return whether the object is a supported policy, as opposed to an unrelated Kubernetes object.

        Raises UserError if skipping the object could leave a container unprotected.
        """
        kind, group = table.get("kind"), str(table.get("apiVersion")).partition("/")[0]
        line = table.lines.get("kind") or min(table.lines.values(), default=None)
        if kind in ("Kustomization", "Component") or (kind is None and table.keys() & {"resources", "bases"}):
            raise UserError(
                f"{self._file} is a kustomization", remedy=f"run `kubectl kustomize FOLDER | {self.command} -`"
            )
        if "policies" in table:
            if kind is None:
                return True
            raise self.error(
                "`policies` is inside a Kubernetes object", "put a line with --- before it", table.lines.get("policies")
            )
        if not isinstance(kind, str):
            raise self.error("this is not a network policy, because it has no `kind`", _WRITE_A_POLICY, line)
        self._check_text(kind, line)
        if kind in _KINDS and ("." not in group or group.endswith("k8s.io")):
            return True
        if _may_restrict_traffic(kind, group, table.get("spec")):
            of_group = f" of {group}" if "." in group else ""
            remedy = f"{_WRITE_A_POLICY}; if this object is not meant to restrict connections, leave it out"
            raise self.error(f"the kind {kind}{of_group} is not supported", remedy, line)
        self._skipped[kind] += 1
        return False

    def _add(self, table: file_syntax.Table) -> None:
        document = self.plain(self._stripped(table) if "kind" in table else table)
        if len(msgspec.json.encode(document)) > self.bytes_max:
            raise self.too_large()
        try:
            policies = read(document, is_local=True, is_mesh_file=self.is_mesh_file)
            if "kind" not in document:
                refuse_excepted_hosts(document)
        except PolicyInvalid as invalid:
            raise self.error(invalid.sentence, invalid.remedy, _line(table, invalid.at)) from invalid
        added = [written for written in map(Written, policies, split(document)) if self._is_new(written.policy, table)]
        documents = [document] if added and len(added) == len(policies) else [dict(part) for _, part in added]
        self._bytes += sum(len(msgspec.json.encode(document)) for document in documents)
        if self._bytes > self.bytes_max:
            raise self.too_large()
        self.policies += added
        self.documents += documents

    def _is_new(self, policy: Policy, table: file_syntax.Table) -> bool:
        """Note a policy of `table`. Return False if it was given before. Raises UserError if only its name was."""
        line = _line(table, "") if "kind" in table else table["policies"].lines.get(policy.name)
        if policy.name in self._by_name:
            fields, file, first = self._by_name[policy.name]
            if fields != astuple(policy):
                sentence = f"another policy is also named {policy.name} ({file}{f', line {first}' if first else ''})"
                raise self.error(sentence, "rename one of them", line)
            return False
        try:
            self._exceptions = count_exceptions(policy, before=self._exceptions)
        except PolicyInvalid as invalid:
            raise self.error(invalid.sentence, invalid.remedy, line) from invalid
        self._by_name[policy.name] = astuple(policy), self._file, line
        return True

    def _stripped(self, table: file_syntax.Table) -> file_syntax.Table:
        """Return the object without its namespace and without the fields that the API server adds."""
        metadata = table.get("metadata")
        stripped = table.only("apiVersion", "kind", "metadata", "spec")
        if not isinstance(metadata, file_syntax.Table):
            return stripped
        for outer, fields in ((table, _SPEC_FIELDS), (metadata, ("spec", *_SPEC_FIELDS))):
            for field in outer.keys() & fields:
                sentence = f"{display_name(table)}: `{field}` is in the wrong place"
                raise self.error(sentence, "correct its indentation", outer.lines.get(field))
        stripped["metadata"] = metadata.only("name")
        if table.get("spec") is None and table.keys() <= set(_OBJECT_FIELDS) and table["kind"] == "NetworkPolicy":
            stripped["spec"] = file_syntax.Table()
            self._warn(
                f"{display_name(table)} has no `spec`, so it denies all connections to all containers", table, "kind"
            )
        namespace = self.plain(metadata.only("namespace")).get("namespace")
        if namespace and table["kind"] == "NetworkPolicy":
            if self._namespace not in ("", namespace):
                raise self.error(
                    f"there are policies of the namespaces {self._namespace} and {namespace}, but containers have no "
                    "namespace, so each would apply to all of them",
                    "apply those of one namespace: `kubectl get networkpolicy -n NAMESPACE -o yaml`",
                    metadata.lines.get("namespace"),
                )
            self._namespace = namespace
        return stripped

    def plain(self, value: Any, outer: file_syntax.Table | None = None, key: str = "") -> Any:
        """Convert a parsed YAML or JSON value to built-in Python types, interpreting it as the Kubernetes API server
        would.

        Raises UserError for mistakes such as a duplicate key or an unexpanded template placeholder.
        """
        if isinstance(value, file_syntax.Table):
            self.check_keys(value)
            fields = {name: self.plain(inner, value, name) for name, inner in value.items()}
            return {name: "" if inner is None and key == "matchLabels" else inner for name, inner in fields.items()}
        assert outer is not None
        if isinstance(value, list):
            if None in value and key in ("ingress", "egress"):
                remedy = "fill it in or remove it; to allow everything on purpose, write `- {}`"
                raise self.error(f"`{key}` has an empty item", remedy, outer.lines.get(key))
            return [self.plain(item, outer, key) for item in value]
        if isinstance(value, file_syntax.Tagged) and key in _SELECTORS:
            remedy = 'write it in quotes and without a space, like "!10.0.0.0/8" or "!test"'
            raise self.error(f"YAML drops an unquoted ! in `{key}`", remedy, outer.lines.get(key))
        if isinstance(value, str):
            # A rule's name is free text, so it may contain any character.
            self._check_text(value, outer.lines.get(key), is_free=key == "name" and "action" in outer)
            if key == "port" and isinstance(value, file_syntax.Unquoted) and re.fullmatch(r"\d{4}-\d\d-\d\d", value):
                raise self.error(f"{value} is not a port", "write its number or its name", outer.lines.get(key))
            return as_number(value) if isinstance(value, file_syntax.Unquoted) and key in _NUMBERS else str(value)
        return int(value) if isinstance(value, float) and value.is_integer() else value

    def check_keys(self, table: file_syntax.Table) -> None:
        """Raise UserError if a key of a YAML mapping is repeated, or contains a template placeholder, curly quote or
        long dash.
        """
        for key in table:
            self._check_text(file_syntax.Unquoted(key), table.lines.get(key))
        for key in table.repeated:
            line = table.lines.get(key)
            where = f"is not valid YAML: {key!r} is there twice in line {line}" if line else f"has {key!r} twice"
            is_object = "kind" in table or "policies" in table
            remedy = "remove one of them" + (", or put a line with --- between two objects" if is_object else "")
            raise UserError(f"{self._file} {where}", remedy=remedy)

    def _check_text(self, text: str, line: int | None, *, is_free: bool = False) -> None:
        if not _DOUBTFUL.search(text):
            return
        if not is_free and file_syntax.TEMPLATE.search(text):
            raise self.error(
                f"{text[:80]!r} is a template placeholder", file_syntax.template_remedy(self.command), line
            )
        # In a quoted string, typographic characters are intentional: a Docker label can have any value.
        if (
            not is_free
            and isinstance(text, file_syntax.Unquoted)
            and (character := file_syntax.TYPOGRAPHIC.search(text))
        ):
            raise self.error(f"{text[:80]!r} has the character {character[0]}", file_syntax.TYPOGRAPHIC_REMEDY, line)
        if re.search(r"[\ud800-\udfff]", text):
            raise self.error(f"{text[:80]!r} contains an unpaired surrogate", "correct its \\u escape", line)

    def _warn(self, sentence: str, table: file_syntax.Table, key: str) -> None:
        self._warnings.append(self.error(sentence, "", table.lines.get(key)).sentence)

    def error(self, sentence: str, remedy: str, line: int | None) -> UserError:
        """Return an error that points to the given line of the current file."""
        return _error(self._file, line, sentence, remedy)


def _error(file: str, line: int | None, sentence: str, remedy: str) -> UserError:
    place = f"{file}: line {line}" if line else file
    return UserError(f"{place}: {printable(sentence[: 2 * SENTENCE_CHARACTERS_MAX])}", remedy=remedy)


def _may_restrict_traffic(kind: str, group: str, spec: object) -> bool:
    """Return whether an object of an unknown kind has the name or the shape of a network policy.

    Every vendor has its own kinds, so no list of them stays complete. The word "policy" alone is not enough, because
    admission and backup policies use it too.
    """
    is_custom = "." in group and not group.endswith(".k8s.io")
    words = ("networkpolic", "firewall", "authorizationpolic")
    if any(word in kind.lower() for word in words) or get_close_matches(kind, _KINDS, cutoff=0.85):
        return True
    fields = spec.items() if isinstance(spec, dict) else ()
    has_rule_list = any(key.startswith(("ingress", "egress")) and isinstance(value, list) for key, value in fields)
    return has_rule_list or (is_custom and _has_verdict(spec))


def _has_verdict(value: object) -> bool:
    """Return whether the value contains, at any depth, an `action` field that is "allow" or "deny"."""
    if isinstance(value, dict):
        action = value.get("action")
        is_verdict = isinstance(action, str) and action.lower() in ("allow", "deny")
        return is_verdict or any(map(_has_verdict, value.values()))
    return isinstance(value, list) and any(map(_has_verdict, value))


def as_number(text: str) -> int | float | str:
    """Parse a number as kubectl does, or return the text if it is not a number."""
    digits = text.replace("_", "")
    with suppress(ValueError):
        return max(-_NUMBER_MAX, min(int(digits, 8 if re.fullmatch(r"0[0-7]+", digits) else 0), _NUMBER_MAX))
    if re.fullmatch(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", digits):
        number = float(max(-_NUMBER_MAX, min(float(digits), _NUMBER_MAX)))
        return int(number) if number.is_integer() else number
    return str(text)


def _line(table: file_syntax.Table, path: str) -> int | None:
    """Return the line number of the field at `path`, or of the nearest enclosing field."""
    value: Any = table
    line = min(table.lines.values(), default=None)
    for key, index in re.findall(r"([^.\[\]]+)|\[(\d+)\]", path):
        if isinstance(value, file_syntax.Table) and key in value:
            value, line = value[key], value.lines.get(key)
        elif isinstance(value, list) and index and isinstance(value := value[int(index)], file_syntax.Table):
            line = min(value.lines.values(), default=line)
    return line
