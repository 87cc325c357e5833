"""Common NetworkPolicies as people write them, and as the API server returns them."""

import json
from pathlib import Path
from typing import Any, Final

import yaml

SHAPES: Final[dict[str, Any]] = yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text())


def written(name: str) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "shop"}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": SHAPES[name]}


def returned(name: str) -> dict[str, Any]:
    """With defaults and history, and without empty fields. As an item of a list, so it has no `kind`."""
    spec = _without_empty(SHAPES[name])
    spec.setdefault("policyTypes", ["Ingress", "Egress"] if "egress" in spec else ["Ingress"])
    for rule in (*spec.get("ingress", ()), *spec.get("egress", ())):
        for port in rule.get("ports", ()):
            port.setdefault("protocol", "TCP")
    manager = {
        "manager": "kubectl-client-side-apply",
        "operation": "Update",
        "apiVersion": "networking.k8s.io/v1",
        "time": "2026-03-02T14:02:11Z",
        "fieldsType": "FieldsV1",
        "fieldsV1": {"f:metadata": {"f:annotations": {".": {}}}, "f:spec": {f"f:{field}": {} for field in spec}},
    }
    metadata = {
        **written(name)["metadata"],
        "uid": "0b1f5c1e-7a52-4d0e-9a55-3c1d2e4f6a70",
        "resourceVersion": "48213",
        "generation": 1,
        "creationTimestamp": "2026-03-02T14:02:11Z",
        "labels": {"app.kubernetes.io/managed-by": "Helm"},
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(written(name)) + "\n"},
        "managedFields": [manager],
    }
    return {"metadata": metadata, "spec": spec, "status": {}}


def _without_empty(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_empty(inner) for key, inner in value.items() if inner not in (None, [])}
    return [_without_empty(item) for item in value] if isinstance(value, list) else value
