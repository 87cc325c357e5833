"""Errors for commands that are unavailable on Kubernetes. Each error names the alternative."""

from weavemesh.base.errors import UserError
from weavemesh.base.node_remedies import INSTEAD
from weavemesh.base.own_pod import is_in_pod


def refuse_in_pod(command: str) -> None:
    """Raise UserError if this process runs in the agent's pod, where a subcommand such as "down" is not available.

    `command` is that subcommand. It selects the alternative that the error suggests.
    """
    if is_in_pod():
        raise UserError(
            f"`weavemesh {command}` is not available in the agent's pod",
            remedy=f"on Kubernetes, {INSTEAD[command.split()[0]]}",
        )


def not_in_plugin(command: str) -> UserError:
    """Return a UserError that says that the kubectl plugin has no subcommand `command`, and what to do instead."""
    in_pod = f"run it in an agent's pod: `kubectl -n weavemesh exec POD -- weavemesh {command}`"
    remedy = {
        **{name: f"on Kubernetes, {instead}" for name, instead in INSTEAD.items()},
        "secret": f"{INSTEAD['secret']}; `kubectl weavemesh status --details --on NODE` shows its fingerprint",
        "manifest": "run `weavemesh manifest` from a full installation, or use the Helm chart",
        "completion": "kubectl completes the plugin's commands through the program kubectl_complete-weavemesh",
        **dict.fromkeys(("attach", "detach", "dns-args"), "the kubelet connects pods, and gives them their resolver"),
        **dict.fromkeys(("kubernetes", "stdio"), "only the agents' pods run it"),
    }.get(command, in_pod)
    return UserError(f"the plugin has no command `{command}`", remedy=remedy, exit_status=2)
