"""Installs the boot guard on a node, in the init container of the agent's pod."""

from pathlib import Path

import click
import msgspec

from weavemesh.cli.shared.agent_log import print_steps
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.parameters import bin_dir_option
from weavemesh.kube import boot_unit
from weavemesh.mesh.guard.node_check import REPORT, UNIT


@click.command("boot-guard", cls=Command, example="kubernetes boot-guard", has_json=False)
@bin_dir_option
@click.option("--node-bin-dir", default="/opt/cni/bin", metavar="DIR", help="that directory as the node sees it")
@click.option("--node-conf-dir", default="/etc/cni/net.d", metavar="DIR", help="the node's CNI configurations")
@click.option("--node-state-dir", default="/var/lib/weavemesh", metavar="DIR", help="the node's state directory")
def boot_guard(*, bin_dir: str, node_bin_dir: str, node_conf_dir: str, node_state_dir: str) -> None:
    """Install the systemd unit that guards this node from its boot until the agent starts."""
    paths = boot_unit.NodePaths(bin_dir=node_bin_dir, conf_dir=node_conf_dir, state_dir=node_state_dir)
    report = boot_unit.install(paths, bin_dir=Path(bin_dir))
    REPORT.write_bytes(msgspec.json.encode(report))
    print_steps([f"this node gets no boot guard: {report.failure}" if report.failure else f"{UNIT} is installed"])
