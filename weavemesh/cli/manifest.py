"""`weavemesh manifest` prints the Kubernetes manifest that runs weavemesh on all nodes of a cluster.

Its options are validated like those of `weavemesh up`. The cluster secret is read from a file or standard input, never
from an argument, because all users of a machine can see the arguments of a process.
"""

import os
import re
from pathlib import Path
from typing import Any, Final

import click
from msgspec.structs import replace

import weavemesh
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import API_SERVER_PORT, split_address
from weavemesh.base.private_file import make_output_private
from weavemesh.base.version import image_tag
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.parameters import (
    agent_options,
    given_options,
)
from weavemesh.cli.shared.result import Result
from weavemesh.config.agent_config import check, parse_target
from weavemesh.config.options import variable
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.kube.manifest import CNI_BIN_DIR, CNI_CONF_DIR, render

PACKAGE: Final = Path(weavemesh.__file__).parent
FOLDERS: Final = (PACKAGE / "share", PACKAGE.parent / "deploy" / "kubernetes")
"""Directories to search for the manifest files: first in an installed wheel, then in a source checkout."""

_LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
"""Matches a DNS label (RFC 1123, §2.1), which is what Kubernetes requires of a namespace name."""
_SUBDOMAIN: Final = re.compile(r"(?!.{254})[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
"""Matches the name of a Secret."""
_IMAGE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/:@-]{0,511}")
_HTTPS_PORT: Final = 443


@click.command(
    cls=Command,
    example="manifest --ipalloc-range 10.64.0.0/12 >weavemesh.yaml",
    has_json=False,
    params=agent_options(only_common=True),
)
@click.option(
    "--join",
    multiple=True,
    metavar="HOST",
    help="join the mesh of this host, such as a node of another cluster, instead of creating one; can be repeated",
)
@click.option(
    "--api-server",
    metavar="HOST[:PORT]",
    help="where all nodes reach the API server without the mesh; the port is 6443, or 443 in an https:// URL "
    "(default: the Service kubernetes)",
)
@click.option(
    "--encryption-secret",
    metavar="FILE",
    help="include the cluster secret from this file (-: from standard input), and keep the output private",
    shell_complete=completion.FILES,
)
@click.option("--force-weak-secret", is_flag=True, help="accept a weak secret, such as a password")
@click.option(
    "--own-node-policy",
    is_flag=True,
    help="include a policy that lets each agent change only its own Node object (Kubernetes 1.30 or newer)",
)
@click.option("--namespace", default="weavemesh", metavar="NAME", help="namespace of the objects (default: weavemesh)")
@click.option("--image", metavar="NAME", help="name of the container image, as in your registry")
@click.option(
    "--image-pull-secret",
    "pull_secrets",
    multiple=True,
    metavar="NAME",
    help="Secret in the namespace with the credentials for the image's registry; can be repeated",
)
@click.option(
    "--cni-bin-dir",
    default=CNI_BIN_DIR,
    metavar="DIR",
    help=f"where the runtime of each node looks for CNI executables (default: {CNI_BIN_DIR})",
)
@click.option(
    "--cni-conf-dir",
    default=CNI_CONF_DIR,
    metavar="DIR",
    help=f"where the runtime of each node looks for CNI configurations (default: {CNI_CONF_DIR})",
)
@click.option(
    "--no-boot-guard",
    is_flag=True,
    help="do not mount the nodes' /etc; packets can then leave unencrypted between a boot and the agent's start",
)
@click.option("--uninstall", is_flag=True, help="print the manifest that removes this installation from all nodes")
def manifest(
    *,
    join: tuple[str, ...],
    api_server: str | None,
    encryption_secret: str | None,
    force_weak_secret: bool,
    own_node_policy: bool,
    namespace: str,
    image: str | None,
    pull_secrets: tuple[str, ...],
    cni_bin_dir: str,
    cni_conf_dir: str,
    no_boot_guard: bool,
    uninstall: bool,
    **options: Any,
) -> Result:
    """Print the Kubernetes manifest that runs weavemesh on all nodes of a cluster.

    Add other options to the manifest as environment variables of the agent. Unlike on a host, metrics are served by
    default, at 0.0.0.0:6782.
    """
    given = given_options(options)
    if join:
        given = replace(given, targets=tuple(dict.fromkeys(join)), observer=True)
    # Validate with a placeholder nickname. The default nickname is this machine's host name, which the nodes will not
    # use and which must not affect validation.
    node = replace(given, nickname="node")
    check(node, state_dir=Path("/var/lib/weavemesh"), run_dir=Path("/run/weavemesh"), environment={})
    variables = given.variables()
    if api_server is not None:
        variables |= _api_server_variables(api_server)
    secret = None
    if encryption_secret is not None and not uninstall:
        secret = _secret(encryption_secret, force=force_weak_secret).text()
        if force_weak_secret:
            variables[variable("force_weak_secret")] = "yes"
    # The template's image tag is the version of the next release. Replace it with the tag of this build, which may be a
    # development build.
    template = _read_manifest("uninstall.yaml" if uninstall else "weavemesh.yaml").replace(
        f"/weavemesh:{weavemesh.NEXT_RELEASE}\n", f"/weavemesh:{image_tag(weavemesh.__version__)}\n"
    )
    if own_node_policy and not uninstall:
        template += "---\n" + _read_manifest("own-node.yaml")
    text = render(
        template,
        namespace=_checked(namespace, _LABEL, "--namespace", "a valid name of a namespace"),
        image=None if image is None else _checked(image, _IMAGE, "--image", "a valid name of an image"),
        pull_secrets=[
            _checked(name, _SUBDOMAIN, "--image-pull-secret", "a valid name of a Secret") for name in pull_secrets
        ],
        cni_bin_dir=_directory(cni_bin_dir, "--cni-bin-dir"),
        cni_conf_dir=_directory(cni_conf_dir, "--cni-conf-dir"),
        has_boot_guard=not no_boot_guard,
        variables=None if uninstall else variables,
        secret=secret,
        joins=bool(join) and not uninstall,
    )
    if secret is not None:
        make_output_private()
    return Result(text=[text])


def _api_server_variables(given: str) -> dict[str, str]:
    """Return the variables that tell a Kubernetes client where the API server is. Raises UserError if it is invalid."""
    remedy = "write HOST, HOST:PORT or https://HOST:PORT, as `kubectl cluster-info` shows it"
    address, default_port = given, API_SERVER_PORT
    if given.startswith("https://"):
        address, default_port = given.removeprefix("https://").removesuffix("/"), _HTTPS_PORT
    # The message does not quote such a URL, because it may contain a password.
    if re.search("[/@%]", address):
        raise UserError("--api-server takes only https://, a host and a port", remedy=remedy, exit_status=2)
    try:
        host, port = split_address(parse_target(address, default_port=default_port))
    except UserError as error:
        raise UserError(f"--api-server: {error.sentence}", remedy=remedy, exit_status=2) from error
    return {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": str(port)}


def _secret(file: str, *, force: bool) -> ClusterSecret:
    if file == "-":
        return ClusterSecret.from_standard_input(force=force)
    if not os.path.lexists(file):
        # The message does not quote the argument, because it may be the secret itself.
        raise UserError(
            "--encryption-secret names no file that this user can find",
            remedy="name the file that has the secret, or write - and pipe the secret in",
        )
    return ClusterSecret.load(Path(file), environment={}, force=force)


def _directory(given: str, option: str) -> str:
    """Return `given` if it is an absolute path without `..`, as Kubernetes requires. Raises UserError otherwise."""
    if not (given.startswith("/") and given.isprintable()) or ".." in given.split("/"):
        raise UserError(
            f"{option}: {given!r} is not the absolute path of a directory",
            remedy="write it like /usr/lib/cni, without `..`",
            exit_status=2,
        )
    return given


def _checked(given: str, form: re.Pattern[str], option: str, what: str) -> str:
    if not form.fullmatch(given):
        raise UserError(f"{option}: {given!r} is not {what}", remedy="choose another one", exit_status=2)
    return given


def _read_manifest(name: str) -> str:
    for path in (folder / name for folder in FOLDERS):
        if path.is_file():
            return path.read_text(encoding="utf-8")
    raise UserError("this installation has no manifest", remedy="install weavemesh again from its wheel")
