"""What this source offers to programs, as tables: for each interface, its parts and their types.

A type is a list of alternatives, such as `null | string`. `nothing` means that it can be left out.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from tempfile import TemporaryDirectory
from typing import Any, get_args, get_type_hints

import click
import msgspec
import yaml

from scripts.json_reference import OUTPUTS
from scripts.reference import FULL_COUNTS, contexts, full_report, user_docs
from tests.released.decoders import requests
from tests.released.removed import REMOVED
from tests.toolkit.lab import PROJECT
from weavemesh.agent.background import LOG_NAME
from weavemesh.base.declarations import declared
from weavemesh.base.problem import Code
from weavemesh.cli.main import main
from weavemesh.config.options import DEFAULT_RUN_DIR, Options, variable
from weavemesh.config.weavenet import translate
from weavemesh.containers.cni import request as cni_request
from weavemesh.operations.metrics.families import families

Table = dict[str, dict[str, str]]

WEAVE_NET = {
    "IPALLOC_INIT": "observer", "IPALLOC_RANGE": "10.32.0.0/12", "KUBE_PEERS": "192.0.2.1", "WEAVE_METRICS_ADDR": ":1",
    "WEAVE_MTU": "1376",
}  # fmt: skip
"""The variables of Weave Net that have an effect, with a valid value."""


def all_offers() -> dict[str, Table]:
    """All tables, by the name of their file."""
    return {
        "commands": commands(),
        "variables": variables(),
        "api": api(),
        "metrics": metrics(),
        "exit-statuses": exit_statuses(),
        "files": files(),
        "json": json_outputs(),
        "problems": problems(),
        "settings": settings(),
    }


def documented_offers() -> dict[str, Table]:
    """The part of all tables that the user docs show, which is what a release promises."""
    manual = user_docs()
    tables = all_offers()
    for kind in ("commands", "files", "variables"):
        tables[kind] = {name: parts for name, parts in tables[kind].items() if name in manual}
    for context in contexts():
        options = tables["commands"].get(context.command_path, {})
        for parameter in context.command.get_params(context):
            # The manual says once that all commands take --on.
            if getattr(parameter, "hidden", False) and parameter.opts != ["--on"]:
                for flag in parameter.opts:
                    if not re.search(f"{context.command_path} (.* )?{flag} ", manual):
                        options.pop(flag, None)
    return tables


def commands() -> Table:
    """All commands, with their options and positional arguments."""
    return {context.command_path: dict(_arguments(context)) for context in contexts()}


def _arguments(context: click.Context) -> Iterator[tuple[str, str]]:
    position = 0
    for parameter in context.command.get_params(context):
        kinds = [f"'{choice}'" for choice in getattr(parameter.type, "choices", ())] or ["value"]
        if isinstance(parameter, click.Argument):
            position += 1
            names = [f"argument {position}"]
            kinds += ["nothing"] * (not parameter.required) + ["several"] * (parameter.nargs == -1)
        else:
            names = parameter.opts
            kinds = ["switch"] if parameter.is_flag else kinds + ["nothing"] * (parameter.flag_value == "")
            kinds += ["repeatable"] * parameter.multiple
        for name in names:
            yield name, " | ".join(sorted(kinds))


def variables() -> Table:
    """All environment variables. Those of Weave Net name the option that they set."""
    kinds = {bool: "yes or no", str: "text"}
    hints = {name: get_args(hint)[0] for name, hint in get_type_hints(Options).items()}
    table = {variable(name): {"value": kinds.get(hint, "list")} for name, hint in hints.items()}
    for name in re.findall(r'"(WEAVEMESH_[A-Z_]*[A-Z])"', _sources("weavemesh")):
        table.setdefault(name, {"value": "text"})
    for name, value in WEAVE_NET.items():
        table[name] = {"sets": " ".join(translate({name: value})[0])}
    return table


def problems() -> Table:
    """The codes of all problems."""
    return {code.name: {"is": "explained"} for code in declared(Code, module="codes")}


def settings() -> Table:
    """What people write in files: the values of the Helm chart, and the keys of a CNI configuration."""

    def paths(values: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
        for name, below in values.items():
            yield prefix + name
            yield from paths(below, f"{prefix}{name}.") if isinstance(below, dict) and name != "resources" else ()

    values = yaml.safe_load((PROJECT / "deploy/kubernetes/chart/weavemesh/values.yaml").read_text())
    names = [f"Helm value {path}" for path in paths(values)]
    names += [f"CNI key {field.encode_name}" for field in msgspec.structs.fields(cni_request._Config)]
    return {name: {"is": "read"} for name in names}


def files() -> Table:
    """The files and folders that users, runtimes and other programs know."""
    text = _sources("weavemesh", "deploy/systemd") + (PROJECT / "deploy/debian/postinst").read_text()
    found = re.findall(r"/(?:etc|opt|run|usr|var)/[\w./-]*(?:weavemesh|cni)(?:[\w./-]*\w)?", text)
    return {path: {"is": "used"} for path in (*found, f"{DEFAULT_RUN_DIR}/{LOG_NAME}")}


def _sources(*folders: str) -> str:
    paths = (path for folder in folders for path in sorted((PROJECT / folder).rglob("*")))
    return "\n".join(path.read_text() for path in paths if path.suffix in (".py", ".c", ".service"))


def exit_statuses() -> Table:
    """The exit status of some commands on a host without an agent."""
    return {
        line: {"exit status": str(_exit_status(line))}
        for line in ("version", "secret fingerprint --secret-file /none", "nonsense", "status")
    }


def _exit_status(line: str) -> int:
    with TemporaryDirectory() as folder, redirect_stdout(StringIO()), redirect_stderr(StringIO()):
        return main([*line.split(), *["--run-dir", folder] * (line != "nonsense")])


def api() -> Table:
    """The fields of the only path of the local API that is not internal."""
    _, answer = requests()["GET /v1/status"]
    return {"GET /v1/status": fields(answer)}


def json_outputs() -> Table:
    """The fields that commands print with `--json`, as docs/reference/json.md has them."""
    return {form: fields(answer) for form, answer in OUTPUTS.items()}


def metrics() -> Table:
    """All metrics, with their labels."""
    return {
        family.name: {"type": family.type} | {f"label {label}": "string" for label in family.samples[0].labels}
        for family in families(full_report(), FULL_COUNTS)
    }


def fields(kind: Any) -> dict[str, str]:
    """The fields of a type as JSON, by their path such as `answer.peers[].name`."""
    schema = msgspec.json.schema(kind, schema_hook=lambda _: {"type": "anything"})
    found: dict[str, set[str]] = {}

    def walk(node: Mapping[str, Any], path: str) -> None:
        if "$ref" in node:
            node = schema["$defs"][node["$ref"].rpartition("/")[2]]
        kinds = found.setdefault(path, set())
        if "enum" in node:
            kinds |= {"null" if word is None else f"'{word}'" for word in node["enum"]}
        elif "anyOf" not in node:
            kinds.add(node.get("type", "anything"))
        for one in node.get("anyOf", ()):
            walk(one, path)
        for name, below in node.get("properties", {}).items():
            walk(below, f"{path}.{name}")
        for number, below in enumerate(node.get("prefixItems", ())):
            walk(below, f"{path}[{number}]")
        for more, mark in (("items", "[]"), ("additionalProperties", ".*")):
            if isinstance(node.get(more), dict):
                walk(node[more], path + mark)

    walk(schema, "answer")
    return {path: " | ".join(sorted(kinds)) for path, kinds in found.items()}


def unlike_the_reference(outputs: Table) -> list[str]:
    """Where the fields that commands have printed differ from docs/reference/json.md, as sentences."""
    sentences = []
    for line, printed in outputs.items():
        documented, seen = fields(OUTPUTS[documented_form(line.split())]), set()
        for path, kind in printed.items():
            # The keys of some objects are data.
            keyed = (known for known in documented if re.fullmatch(re.escape(known).replace(r"\*", "[^.]+"), path))
            known = path if path in documented else next(keyed, None) or re.sub(r"\[\]$", "[0]", path)
            seen.add(known)
            kinds = re.sub("'.*?'", "string", documented.get(known, "not documented")).replace("integer", "number")
            if kind not in kinds.split(" | "):
                sentences.append(f"`{path}` of `{line}` is {kind}, but in the reference {kinds}")
        objects = {path for path, kind in printed.items() if kind == "object"}
        lacking = (path for path in documented.keys() - seen if not path.endswith(("]", "*")))
        sentences += [f"`{line}` has no `{path}`" for path in lacking if path.rpartition(".")[0] in objects]
    return sentences


def documented_form(words: list[str]) -> str:
    """The longest command in the reference with which a command line begins."""
    fitting = (
        form
        for form in OUTPUTS
        if len(form.split()) <= len(words)
        and all(wanted == word or wanted.isupper() for wanted, word in zip(form.split(), words, strict=False))
    )
    return max(fitting, key=len)


def complaints(kind: str, released: Table, present: Table) -> list[str]:
    """What breaks a program that was written for the release, except for the deliberate removals."""
    sentences = (f"{kind}: {sentence}" for sentence in broken(released, present))
    return [sentence for sentence in sentences if not any(re.match(pattern, sentence) for pattern in REMOVED.values())]


def broken(released: Table, present: Table) -> list[str]:
    """What was released and is missing, or has changed its type, as sentences. Additions are fine."""
    sentences = []
    for thing, parts in released.items():
        now = present.get(thing)
        if now is None:
            sentences.append(f"`{thing}` is missing")
            continue
        for part, kind in parts.items():
            if part not in now:
                # The parts of a missing field are not worth a sentence each.
                if re.sub(r"(^|\.)[^.\[]*$|\[\d*\]$", "", part) in ("", *now):
                    sentences.append(f"`{thing}` has no `{part}`")
            elif not _fits(part, set(kind.split(" | ")), set(now[part].split(" | "))):
                sentences.append(f"`{part}` of `{thing}` was `{kind}`, and is `{now[part]}`")
        sentences += [
            f"`{thing}` now needs `{part}`" for part in now.keys() - parts.keys() if _is_needed(part, now[part])
        ]
    return sentences


def _fits(part: str, before: set[str], now: set[str]) -> bool:
    """Whether a program that knows the type before can use the one of now."""
    if not part.startswith("answer"):
        return before <= now
    words = {kind for kind in before if kind.startswith("'")}
    known, kinds = ({"string" if kind.startswith("'") else kind for kind in types} for types in (before, now))
    return kinds <= known | ({"integer"} if "number" in known else set()) and (words <= now or "string" in now)


def _is_needed(part: str, kind: str) -> bool:
    return part.startswith("argument") and "nothing" not in kind.split(" | ")
