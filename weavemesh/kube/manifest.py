"""Customizes the Kubernetes manifest: namespace, image, pull secrets, CNI directories, options and cluster secret.

Text is substituted instead of parsing the YAML, to preserve the comments that explain each permission. The patterns
match the manifests in `deploy/kubernetes`, and `weavemesh.cli.manifest` validates the values. This module does no I/O.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

NAMESPACE: Final = "weavemesh"
"""The namespace that the unmodified manifest uses."""
CNI_BIN_DIR, CNI_CONF_DIR = "/opt/cni/bin", "/etc/cni/net.d"
"""The node's CNI directories in the unmodified manifest. Inside containers, they are always mounted at these paths."""

_NAMESPACE_LINE: Final = re.compile(rf"^( *namespace: ){NAMESPACE}$", re.MULTILINE)
_NAMESPACE_OBJECT: Final = re.compile(rf"(kind: Namespace\nmetadata:\n  name: ){NAMESPACE}$", re.MULTILINE)
_ACCOUNT: Final = "system:serviceaccount:"
_COMMAND: Final = f"kubectl -n {NAMESPACE} "
_IMAGE_LINE: Final = re.compile(r"^( *image: ).+$", re.MULTILINE)
_CONTAINERS_LINE: Final = re.compile(r"^( *)containers:$", re.MULTILINE)
_OPTIONS_LINE: Final = re.compile(r"^( *)# Options of `weavemesh up`.*\n", re.MULTILINE)
_BOOT_GUARD: Final = re.compile(r"^( *)# Boot guard: .*\n\1.*\n(?:\1 .*\n)*", re.MULTILINE)
"""Matches a field or an item that only the boot guard needs."""
_SEPARATOR: Final = "---\n"
_NEW_SECRET_ADVICE: Final = re.compile(r"^# It needs the cluster secret.*\n(?:#  .*\n)+", re.MULTILINE)
_COPIED_SECRET_ADVICE: Final = """\
# It joins an existing mesh, and needs that mesh's cluster secret. This command copies the secret from the cluster with
# the context OTHER (docs/guides/clusters.md):
#   kubectl --context OTHER -n weavemesh get secret weavemesh -o jsonpath='{.data.secret}' | base64 -d |
#     kubectl -n weavemesh create secret generic weavemesh --from-file=secret=/dev/stdin
"""
_INCLUDED_SECRET_ADVICE: Final = "# It contains the cluster secret, so keep it private.\n"
_SECRET_OBJECT: Final = f"""\
apiVersion: v1
kind: Secret
metadata:
  name: weavemesh
  namespace: {NAMESPACE}
  # This may be the only copy, so Argo CD, Flux, k3s and RKE2 must keep it even if a later manifest lacks it.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/name: weavemesh
    objectset.rio.cattle.io/prune: "false"
type: Opaque
stringData:
"""


def render(
    plain: str,
    *,
    namespace: str = NAMESPACE,
    image: str | None = None,
    pull_secrets: Sequence[str] = (),
    cni_bin_dir: str = CNI_BIN_DIR,
    cni_conf_dir: str = CNI_CONF_DIR,
    has_boot_guard: bool = True,
    variables: Mapping[str, str] | None = None,
    secret: str | None = None,
    joins: bool = False,
) -> str:
    """Return the manifest `plain` with the given values substituted.

    `variables` are environment variables for the agent, and replace existing variables of the same name. If `secret` is
    given, a Secret object with this cluster secret is added after the Namespace. If the cluster `joins` an existing
    mesh, the header explains how to copy that mesh's secret, because a new secret would be rejected.
    """
    text = plain if has_boot_guard else _BOOT_GUARD.sub("", plain)
    for name, value in (variables or {}).items():
        text = _with_variable(text, name, value)
    if image is not None:
        text = _replaced(_IMAGE_LINE, text, lambda match: f"{match[1]}{json.dumps(image)}")
    if pull_secrets:
        references = json.dumps([{"name": name} for name in dict.fromkeys(pull_secrets)])
        text = _replaced(_CONTAINERS_LINE, text, lambda match: f"{match[1]}imagePullSecrets: {references}\n{match[0]}")
    for volume, path, default in (("cni-bin", cni_bin_dir, CNI_BIN_DIR), ("cni-conf", cni_conf_dir, CNI_CONF_DIR)):
        if path != default:
            text = _with_host_path(text, volume, path)
    if secret is not None:
        text = _replaced(_NEW_SECRET_ADVICE, _with_secret(text, secret), lambda _: _INCLUDED_SECRET_ADVICE)
    elif joins:
        text = _replaced(_NEW_SECRET_ADVICE, text, lambda _: _COPIED_SECRET_ADVICE)
    if namespace != NAMESPACE:
        text = _replaced(_NAMESPACE_LINE, text, lambda match: f"{match[1]}{json.dumps(namespace)}")
        text = _NAMESPACE_OBJECT.sub(lambda match: f"{match[1]}{json.dumps(namespace)}", text)
        text = text.replace(_COMMAND, f"kubectl -n {namespace} ")
        text = text.replace(f"{_ACCOUNT}{NAMESPACE}:", f"{_ACCOUNT}{namespace}:")
    return text


def _with_variable(text: str, name: str, value: str) -> str:
    present = re.compile(rf"(- name: {re.escape(name)}\n +value: ).+$", re.MULTILINE)
    if present.search(text):
        return _replaced(present, text, lambda match: f"{match[1]}{json.dumps(value)}")
    return _replaced(
        _OPTIONS_LINE,
        text,
        lambda match: f"{match[0]}{match[1]}- name: {name}\n{match[1]}  value: {json.dumps(value)}\n",
    )


def _with_host_path(text: str, volume: str, path: str) -> str:
    line = re.compile(rf"(- name: {volume}\n +hostPath:\n +path: ).+$", re.MULTILINE)
    text = _replaced(line, text, lambda match: f"{match[1]}{json.dumps(path, ensure_ascii=False)}")
    # The boot guard's unit runs on the node, so it needs that path too.
    option = f"--node-{volume.removeprefix('cni-')}-dir="
    return re.sub(rf"(?<=- ){option}.+", lambda _: json.dumps(option + path, ensure_ascii=False), text)


def _with_secret(text: str, secret: str) -> str:
    head, namespace, rest = text.split(_SEPARATOR, 2)
    secret_object = f"{_SECRET_OBJECT}  secret: {json.dumps(secret)}\n"
    return _SEPARATOR.join((head, namespace, secret_object, rest))


def _replaced(pattern: re.Pattern[str], text: str, new: Callable[[re.Match[str]], str]) -> str:
    replaced, count = pattern.subn(new, text)
    assert count > 0, f"the manifest has no {pattern.pattern!r}"
    return replaced
