"""`weavemesh policy`: network policies on hosts without Kubernetes."""

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tabulate import tabulate

from weavemesh.api.client import ApiClient
from weavemesh.api.messages import SOCKET_NAME, ApplyRequest, DeleteRequest
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.output import print_json, print_note, print_sentences, run_dir
from weavemesh.policy.fields import PolicyInvalid
from weavemesh.policy.read import read

_HELP = "see `weavemesh policy apply --help`"
_SOURCES = {"local": "this host", "kubernetes": "Kubernetes"}


def apply(arguments: argparse.Namespace) -> int:
    """Add or replace the policies of some files, all or none."""
    documents = tuple(document for name in arguments.files for document in _documents(name))
    applied = ApiClient(run_dir(arguments) / SOCKET_NAME).apply_policies(ApplyRequest(documents=documents))
    if not applied.policies:
        raise UserError(f"no network policy is in {', '.join(arguments.files)}", remedy=_HELP)
    if arguments.json:
        print_json(applied)
    else:
        print_sentences([f"policy/{name} {outcome}" for name, outcome in applied.policies.items()], as_json=False)
    return 0


def delete(arguments: argparse.Namespace) -> int:
    """Delete policies that were applied on this host."""
    request = DeleteRequest(names=tuple(arguments.names))
    changed = ApiClient(run_dir(arguments) / SOCKET_NAME).delete_policies(request)
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0


def list_policies(arguments: argparse.Namespace) -> int:
    """List the policies that count on this host."""
    policies = ApiClient(run_dir(arguments) / SOCKET_NAME).policies()
    if arguments.json:
        print_json(policies)
    elif policies:
        rows = [
            (printable(one.name), printable(one.selects), one.pods, _SOURCES.get(one.source) or printable(one.source))
            for one in policies
        ]
        print(tabulate(rows, headers=["NAME", "SELECTS", "PODS HERE", "APPLIED ON"], tablefmt="plain"))
    else:
        print_note("no network policy counts on this host; `weavemesh policy apply FILE` adds one")
    return 0


def _documents(name: str) -> Iterator[dict[str, Any]]:
    """The documents in a file of YAML or JSON. UserError."""
    import yaml  # 20 ms, and only this command needs it

    class Loader(yaml.SafeLoader):  # type: ignore[misc]  # yaml has no types
        """Refuses equal keys, of which only the last one would count. Reads keys as text, `no` included."""

        def compose_mapping_node(self, anchor: Any) -> Any:
            node = super().compose_mapping_node(anchor)
            keys = set()
            for key, _ in node.value:
                if isinstance(key, yaml.ScalarNode) and key.value != "<<":
                    if key.value in keys:
                        raise yaml.MarkedYAMLError(problem=f"{key.value!r} is there twice", problem_mark=key.start_mark)
                    keys.add(key.value)
                    key.tag = "tag:yaml.org,2002:str"
            return node

    try:
        text = sys.stdin.read() if name == "-" else Path(name).read_text("utf-8")
        for document in yaml.load_all(text, Loader):
            if isinstance(document, dict):
                read(document, is_local=True)  # the agent would not know the name of the file
                yield document
            elif document is not None:
                raise UserError(f"{name} has no network policies", remedy=_HELP)
    except PolicyInvalid as error:
        raise UserError(f"{name}: {error.sentence}", remedy=error.remedy) from error
    except (OSError, UnicodeDecodeError) as error:
        raise UserError(f"{name} cannot be read: {error}", remedy="check its name") from error
    except yaml.YAMLError as error:
        reason = " ".join(str(error).split())
        raise UserError(f"{name} is not valid YAML: {reason}", remedy="correct it") from error
