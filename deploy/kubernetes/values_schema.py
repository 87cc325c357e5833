"""Generates the chart's values.schema.json and restrictions.json from values.yaml and the agent's options.

Run it with .venv/bin/python. Helm ignores unknown values unless a schema refuses them. The schema checks names and
types, but cannot give a reason, so the templates refuse what a node cannot take. The agent checks addresses and
numbers. The chart must accept everything that has worked in a released chart.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, get_args

import yaml

from weavemesh.base.types import CLUSTER_NAME
from weavemesh.config import node_options
from weavemesh.config.agent_config import Datapath, LogLevel, PolicyMode
from weavemesh.config.options import NO, TYPES, YES, variable
from weavemesh.config.variables import NOT_OPTIONS

CHART = Path(__file__).resolve().parent / "chart" / "weavemesh"

Schema = dict[str, Any]


def any_spelling(word: str) -> str:
    """Return a pattern for the word in any case, with dashes or underscores. JSON Schema has no flag to ignore case."""
    return "".join("[-_]" if sign == "_" else f"[{sign}{sign.upper()}]" if sign.isalpha() else sign for sign in word)


def one_of(*words: str) -> str:
    """Return a pattern for a text that is empty or one of these words."""
    return rf"^\s*({'|'.join(map(any_spelling, words))})?\s*$"


METRICS_ADDR = "none|.+:[0-9]+"
SCALARS = ["string", "number", "boolean", "null"]
DEFINITIONS: Mapping[str, Schema] = {
    "text": {"type": SCALARS},
    "list": {"type": [*SCALARS, "array"], "items": {"type": SCALARS}},
    "switch": {"type": SCALARS, "pattern": one_of(*YES, *NO), "minimum": 0, "maximum": 1},
    # A template takes any text for true, so a text such as "no" would have the opposite effect.
    "condition": {"type": SCALARS, "pattern": one_of(*YES)},
}
"""The kinds of values. A pattern restricts only texts, and a limit only numbers."""


def kind(name: str) -> Schema:
    """Return a reference to one of the definitions."""
    return {"$ref": f"#/definitions/{name}"}


def options() -> Schema:
    """Return the schema of `options`. The template turns each name into upper case, and dashes into underscores."""
    kinds = {name: {str: "text", bool: "switch"}.get(hint, "list") for name, hint in TYPES.items()}
    kinds |= dict.fromkeys(NOT_OPTIONS, "text")
    # The value healthPort sets this variable together with the probes.
    del kinds["health_addr"]
    return {
        "type": ["object", "null"],
        "patternProperties": {f"^{any_spelling(name)}$": kind(kinds[name]) for name in kinds},
        "additionalProperties": False,
    }


def pod_values() -> Mapping[str, Schema]:
    """Return the schemas of the values that go into the DaemonSets. The API server checks their details."""

    def record(properties: Mapping[str, Schema], *required: str) -> Schema:
        names = {"required": list(required)} if required else {}
        return {"type": "object", "properties": properties, **names, "additionalProperties": False}

    def optional(schema: Schema) -> Schema:
        return schema | {"type": [schema["type"], "null"]}

    def list_of(item: Schema) -> Schema:
        return {"type": ["array", "null"], "items": item}

    text, any_map = kind("text"), {"type": ["object", "null"]}
    name = {"type": "string", "minLength": 1}
    texts = any_map | {"additionalProperties": text}
    count = {"type": ["integer", "string", "null"], "minimum": 1, "pattern": "^([1-9][0-9]?|100)%$"}
    strategy = {
        "type": {"enum": ["RollingUpdate", "OnDelete", None]},
        # The template refuses maxSurge, because it can give the reason.
        "rollingUpdate": optional(record({"maxUnavailable": count, "maxSurge": text})),
    }
    toleration = dict.fromkeys(("key", "operator", "effect"), optional({"type": "string"}))
    toleration |= {"value": text, "tolerationSeconds": optional({"type": "integer"})}
    return {
        "imagePullSecrets": list_of(record({"name": name}, "name") | {"type": ["object", "string"], "minLength": 1}),
        "podLabels": texts,
        "podAnnotations": texts,
        "nodeSelector": texts,
        "affinity": optional(record(dict.fromkeys(("nodeAffinity", "podAffinity", "podAntiAffinity"), any_map))),
        "tolerations": list_of(record(toleration)),
        "extraEnv": list_of(record({"name": name, "value": text, "valueFrom": any_map}, "name")),
        "updateStrategy": optional(record(strategy)),
        "resources": optional(record({"requests": texts, "limits": texts, "claims": list_of({"type": "object"})})),
    }


def like(default: object, special: Mapping[str, Schema]) -> Schema:
    """Return the schema of a value with this default. `special` has the schemas that a default does not imply."""
    if not isinstance(default, dict):
        return kind("condition" if isinstance(default, bool) else "list" if isinstance(default, list) else "text")
    properties = {name: special.get(name) or like(value, special) for name, value in default.items()}
    return {"type": ["object", "null"], "properties": properties, "additionalProperties": False}


def restrictions() -> Schema:
    """Return what the templates refuse, and what the notes warn of, by the name of the agent's variable.

    A variable is refused unless it matches `accepted`, in which NAMESPACE stands for the chart's namespace.
    """

    def refusal(reason: str, *, accepted: str = "", remedy: str = "remove it") -> Schema:
        return {"accepted": rf"^\s*({accepted})?\s*$", "message": f"{reason}; {remedy}"}

    off = "|".join(map(any_spelling, NO))
    refused = {name: refusal(reason, accepted=off) for name, reason in node_options.REFUSED.items()}
    for name, choices in (("datapath", Datapath), ("log_level", LogLevel), ("policy", PolicyMode)):
        words = get_args(choices)
        remedy = f"use one of {', '.join(words)}"
        refused[name] = refusal("the agent has no such choice", accepted="|".join(words), remedy=remedy)
    refused |= {
        "invitation": refusal(
            "a node does not use invitations, so the cluster would create a mesh of its own",
            remedy="remove it, set `join`, and copy the mesh's cluster secret (docs/guides/clusters.md)",
        ),
        "metrics_addr": refusal(
            "it is not an address with a port", accepted=METRICS_ADDR, remedy="write it like 0.0.0.0:6782, or none"
        ),
        "report_fd": refusal("only `weavemesh up` sets it, for the agent that it starts"),
        "node_name": refusal("each agent needs the name of its own node"),
        "pod_namespace": refusal(
            "the agents have permissions only in their own namespace", accepted="NAMESPACE", remedy="set `namespace`"
        ),
        "proc_sys": refusal("the pods mount the node's settings at /host/proc/sys", accepted="/host/proc/sys/?"),
        "run_dir": refusal("the CNI plugin looks for the agent in /run/weavemesh", accepted="/run/weavemesh/?"),
        "state_dir": refusal("the pods keep their state in /var/lib/weavemesh", accepted="/var/lib/weavemesh(/.*)?"),
    }
    ignored = dict.fromkeys(("cni_socket", "cni_tombstones", "host_pipes", "service", "ssh"), "no agent reads it")
    warnings = {
        name: f"has no effect, because {why}; remove it" for name, why in (ignored | node_options.IGNORED).items()
    }
    for name, key in (("secret", "secret"), ("proxy_password", "proxy-password")):
        warnings[name] = f"is visible to all who can read pods; move it to the key {key} of the Secret weavemesh"
    return {
        "$comment": "Generated by values_schema.py.",
        "refused": {variable(name): rule for name, rule in refused.items()},
        "warnings": {variable(name): warning for name, warning in warnings.items()},
    }


def schema() -> Schema:
    """Return the schema of all values."""
    special: dict[str, Schema] = {
        **pod_values(),
        "options": options(),
        "apiServer": {"type": ["string", "null"]},
        "healthPort": {"type": ["integer", "null"], "minimum": 1, "maximum": 65535},
        "namespace": {"type": ["string", "integer"], "minLength": 1},
        "image": {"type": "string", "minLength": 1},
        "metricsAddr": {"type": ["string", "null"], "pattern": rf"^\s*({METRICS_ADDR})?\s*$"},
        "clusterName": {"type": ["string", "integer", "null"], "pattern": f"^({CLUSTER_NAME.pattern})?$"},
    }
    values = like(yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8")), special)
    # A parent chart passes `global` to its dependencies, and usually switches each one with `enabled`.
    values["properties"] |= {"global": {}, "enabled": {}}
    # Helm removes a value that is set to null, and the templates cannot do without these.
    values["required"] = ["namespace", "image", "agent", "wireguard"]
    head = {"$schema": "http://json-schema.org/draft-07/schema#", "$comment": "Generated by values_schema.py."}
    return {**head, **values, "definitions": DEFINITIONS}


def generated() -> dict[Path, str]:
    """Return the content of each generated file."""
    files = {"values.schema.json": schema(), "restrictions.json": restrictions()}
    return {CHART / name: json.dumps(content, indent=2) + "\n" for name, content in files.items()}


if __name__ == "__main__":
    for path, text in generated().items():
        path.write_text(text, encoding="utf-8")
