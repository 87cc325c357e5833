"""Generates the chart's values.schema.json from values.yaml and the agent's options. Run it with .venv/bin/python.

Helm ignores unknown values unless a schema refuses them. The schema checks names and types, and the agent checks the
values themselves. It must accept every spelling that has worked in a released chart.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from weavemesh.base.types import CLUSTER_NAME
from weavemesh.config.options import NO, TYPES, YES
from weavemesh.config.variables import NOT_OPTIONS

CHART = Path(__file__).resolve().parent / "chart" / "weavemesh"
PATH = CHART / "values.schema.json"

Schema = dict[str, Any]


def any_spelling(word: str) -> str:
    """Return a pattern for the word in any case, with dashes or underscores. JSON Schema has no flag to ignore case."""
    return "".join("[-_]" if sign == "_" else f"[{sign}{sign.upper()}]" if sign.isalpha() else sign for sign in word)


def one_of(*words: str) -> str:
    """Return a pattern for a text that is empty or one of these words."""
    return rf"^\s*({'|'.join(map(any_spelling, words))})?\s*$"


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
    # The agent of a node refuses this option. Helm says so before any agent is replaced.
    del kinds["ephemeral"]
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
    return {
        "imagePullSecrets": list_of(record({"name": name}, "name") | {"type": ["object", "string"], "minLength": 1}),
        "podLabels": texts,
        "podAnnotations": texts,
        "nodeSelector": texts,
        "affinity": optional(record(dict.fromkeys(("nodeAffinity", "podAffinity", "podAntiAffinity"), any_map))),
        "tolerations": list_of(
            record(dict.fromkeys(("key", "operator", "value", "effect", "tolerationSeconds"), text))
        ),
        "extraEnv": list_of(record({"name": name, "value": text, "valueFrom": any_map}, "name")),
        "updateStrategy": optional(record(strategy)),
    }


def like(default: object, special: Mapping[str, Schema]) -> Schema:
    """Return the schema of a value with this default. `special` has the schemas that a default does not imply."""
    if not isinstance(default, dict):
        return kind("condition" if isinstance(default, bool) else "list" if isinstance(default, list) else "text")
    properties = {name: special.get(name) or like(value, special) for name, value in default.items()}
    return {"type": ["object", "null"], "properties": properties, "additionalProperties": False}


def generated() -> str:
    """Return the content of values.schema.json."""
    special: dict[str, Schema] = {
        **pod_values(),
        "options": options(),
        "apiServer": {"type": ["string", "null"]},
        "healthPort": {"type": ["integer", "null"], "minimum": 1, "maximum": 65535},
        "resources": {"type": ["object", "null"]},
        "clusterName": {"type": ["string", "integer", "null"], "pattern": f"^({CLUSTER_NAME.pattern})?$"},
    }
    values = like(yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8")), special)
    # A parent chart passes `global` to its dependencies, and usually switches each one with `enabled`.
    values["properties"] |= {"global": {}, "enabled": {}}
    head = {"$schema": "http://json-schema.org/draft-07/schema#", "$comment": "Generated by values_schema.py."}
    return json.dumps({**head, **values, "definitions": DEFINITIONS}, indent=2) + "\n"


if __name__ == "__main__":
    PATH.write_text(generated(), encoding="utf-8")
