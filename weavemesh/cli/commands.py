"""Lists all commands, so that help and shell completion do not have to import their modules."""

from typing import Final

COMMANDS: Final = {
    "Set up a mesh": {
        "up": "start the agent and join the mesh, or connect it to more hosts",
        "invite": "print a command that lets a new host join the mesh",
        "apply": "apply the policies, routes and names of a mesh file to all hosts",
        "status": "show the hosts of the mesh, and any problems",
        "set": "store, remove or list the options of this host",
    },
    "Find problems": {
        "check": "send test packets, and show where they are lost",
        "why": "explain the path of a connection, and what allows or denies it",
        "netcheck": "show how other hosts see this host, and its NAT type",
        "ui": "serve a live map of the mesh",
        "report": "print the data for a bug report as JSON, without secrets",
        "help": "explain a command or a problem code",
        "version": "print the version",
    },
    "Connect containers, and manage names and addresses": {
        "ps": "list this host's containers or pods",
        "compose": "prepare a Compose project for the mesh, without editing it",
        "attach": "connect a container, process or network namespace to the mesh",
        "detach": "undo `attach`",
        "cni": "install or remove the CNI plugin for container runtimes",
        "dns": "list DNS names, or manage those outside the mesh file",
        "dns-args": "print the DNS options for `docker run`",
        "device": "let laptops and phones join with the WireGuard app",
        "route": "list routes, or manage those outside the mesh file",
        "expose": "add an extra mesh address to this host",
        "hide": "remove the address that `expose` added",
        "ipam": "allocate, release or look up addresses",
    },
    "Watch and restrict traffic": {
        "flows": "list connections, including denied ones",
        "capture": "write the packets of a pod or container to standard output",
        "mirror": "copy the packets of a pod or container to a collector",
        "policy": "list policies, or manage those outside the mesh file",
    },
    "Manage members and keys": {
        "expel": "lock a host out by rotating the cluster secret without it",
        "admin": "create, show or replace the key that signs the mesh file",
        "secret": "create the cluster secret, show its fingerprint, or replace it",
        "connect": "connect the running agent to more hosts",
        "forget": "stop connecting to these hosts",
        "rotate-key": "rotate this host's WireGuard key",
    },
    "Run on Kubernetes": {
        "manifest": "print the manifest that runs weavemesh on all nodes of a cluster",
        "kubernetes": "internal commands of weavemesh's own pods",
    },
    "Stop and remove": {
        "stop": "stop the agent; tunnels keep working",
        "down": "stop the agent and remove the tunnels, but keep the identity",
        "reset": "like down, but also delete identity and addresses",
        "uninstall": "like down, but also remove the Docker networks and CNI plugin",
        "rmpeer": "remove a host that will not come back, to free its addresses",
    },
    "For shells and other programs": {
        "completion": "print a shell completion script",
        "stdio": "serve the remote end of `--on`",
    },
}
"""One-line summary of each command, grouped by its heading in `weavemesh help --all`."""
COMMON_COMMANDS: Final = (
    *("up", "invite", "status", "apply", "compose", "dns-args", "ps", "device", "manifest"),
    *("why", "check", "flows", "ui", "set", "stop", "down", "rmpeer", "expel"),
)
"""The commands that the guides teach first. `weavemesh --help` lists only these."""

PLUGIN_COMMANDS: Final = (
    *("status", "why", "check", "netcheck", "ui", "report", "version", "help"),
    *("ps", "dns", "route", "device", "ipam", "flows", "capture", "mirror", "policy", "rotate-key", "rmpeer"),
    *("invite", "reset"),
)
"""Commands that `kubectl weavemesh` provides. For any other command, the plugin suggests an alternative."""
PLUGIN_MODULES: Final = {"reset": "reset_node"}
"""Module names of the commands that the kubectl plugin implements differently."""
HOST_COMMANDS: Final = tuple(name for section in COMMANDS.values() for name in section if name not in PLUGIN_COMMANDS)
"""Commands that `weavemesh` has but the kubectl plugin does not."""
