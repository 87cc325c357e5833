"""The commands that are timed. Each command of weavemesh needs a line here, or a reason in UNTIMED."""

from typing import NamedTuple

from tests.bench.commands.mesh import METRICS


class Line(NamedTuple):
    """A command. It must succeed and print what is expected, and the host must be as before once `after` has run."""

    command: str
    """What follows `weavemesh` in a shell. The files that it can name are written in `mesh.py`."""
    expected: str
    """A regular expression for its output, standard error included."""
    before: str = ""
    after: str = ""
    """Shell scripts that are not timed."""
    peers: str = ""
    """A command for the emulated hosts that comes first."""
    target_s: float | None = 1
    """For the CPU time of the command and the agent together."""
    status: int | None = 0
    """The exit status, or None for a command that runs until it is interrupted. It is timed until `expected`."""
    fetch: str = ""
    """A URL that is fetched. `expected` describes the response. With a command, it is relative to the printed URL."""
    times_dns: bool = False
    """Whether it runs once more while a container sends DNS queries, to find how long they wait."""
    needs_docker: bool = False
    """Whether dockerd runs meanwhile. Its CPU time does not count."""
    is_last: bool = False
    """Whether it destroys the mesh, and so runs only once."""

    @property
    def title(self):
        return self.command.partition(" <")[0] or self.fetch.removeprefix(f"http://{METRICS}")


def pair(do, undo, *, done, undone):
    """Return the lines of two commands, of which the second undoes the first."""
    return Line(do, done, after=f"weavemesh {undo}"), Line(undo, undone, before=f"weavemesh {do}")


ADDRESS = r"10\.\d+\.\d+\.\d+"

UP = "weavemesh up"

LINES = (
    Line("version", r"\d+\.\d+"),
    Line("help", "Usage"),
    Line("completion bash", "complete"),
    Line("manifest", "DaemonSet"),
    Line("status", "ghost"),
    Line("status --json", '"container-1"'),
    Line("status --details", "Polic"),
    Line("status peers", "ghost"),
    Line("status connections", "192.0.2.2"),
    Line("status targets", ""),
    Line("status ipam", "ghost"),
    Line("status pods", "container-1"),
    Line("status places", ""),
    Line("status multicast", "multicast group"),
    Line(
        "stdio <request.json", "container-1", before="""echo '{"method":"GET","target":"/v1/status"}' >request.json"""
    ),
    Line("report", '"violations"'),
    Line("netcheck", "192.0.2.1"),
    Line("check", r"ok +a container on ghost\d+ +IPv4 and IPv6"),
    Line("why container-0 container-1 tcp/8080", "ingress is denied: service-1"),
    Line("ps", "container-1"),
    Line("ps container-1", "container-1"),
    Line("ps --all", "service-", target_s=2, times_dns=True),
    Line("dns-args", "--dns-search=mesh.internal"),
    Line("flows", "container-1", target_s=2, times_dns=True),
    Line("flows --pod container-1", "container-1", target_s=2, times_dns=True),
    Line("flows --dropped", "no such connections|denied", target_s=2),
    Line("flows --follow", "SOURCE|FROM", status=None, target_s=2),
    Line("ui", "container-1", status=None, fetch="view", target_s=2, times_dns=True),
    # The agent repeats its response for a second.
    Line("", "weavemesh_", before="sleep 1", fetch=f"http://{METRICS}/metrics", times_dns=True),
    Line("capture container-1", "listening on", status=None),
    Line("mirror", "nothing is being mirrored"),
    *pair("mirror container-1 --to container-0", "mirror container-1 --stop", done="container-1", undone="container-1"),
    *pair("attach spare --label app=spare", "detach spare", done=ADDRESS, undone="is detached"),
    *pair("expose", "hide", done=ADDRESS, undone=ADDRESS),
    *pair("ipam allocate spare", "ipam release spare", done=ADDRESS, undone=ADDRESS),
    Line("ipam lookup container-1", ADDRESS),
    Line("dns list", "container-1|no "),
    *pair("dns add printer 192.0.2.9", "dns remove printer", done="printer", undone="printer"),
    Line("route list", "no route"),
    *pair("route add 172.20.0.0/24 --via inventor", "route remove 172.20.0.0/24", done="172", undone="172"),
    Line("device list", "no device"),
    *pair("device add phone --endpoint 192.0.2.1", "device remove phone", done="PrivateKey", undone="phone"),
    Line(
        "device set phone --label role=guest",
        "phone",
        before="weavemesh device add phone --endpoint 192.0.2.1",
        after="weavemesh device remove phone",
    ),
    Line("policy list", "service-1"),
    Line("policy watch", "denied", status=None),
    *pair("policy apply one.json", "policy delete one", done="one", undone="one"),
    *pair("policy apply many.json", "policy delete $(cat many.names)", done="local-", undone="local-"),
    Line("apply --show", "service-1"),
    Line("apply --dry-run changed.json", "one", target_s=2),
    Line("apply --dry-run deny.json", "default-deny", target_s=2),
    Line("apply --yes changed.json", "revision", after="weavemesh apply --yes mesh.json", target_s=2),
    Line("admin show", "wma1-"),
    Line("admin trust $(cat anchor)", "trust", before="weavemesh admin show >anchor"),
    Line(
        "admin forget",
        "admin key",
        before="weavemesh admin show >anchor",
        after="weavemesh admin trust $(cat anchor)",
    ),
    Line("admin create --replace --yes", "admin trust"),
    *pair("invite", "invite --revoke", done="--invitation", undone="revoked"),
    Line("secret fingerprint", r"\w+"),
    Line("set", "no-discovery"),
    *pair("connect 192.0.2.9", "forget 192.0.2.9", done="192.0.2.9", undone="192.0.2.9"),
    *pair("cni install", "cni uninstall", done="weavemesh", undone="weavemesh"),
    Line("rotate-key --force", "key"),
    Line("stop", "has ended", after=UP),
    Line("up", "ready", before="weavemesh stop", target_s=None),
    Line("down", "removed the tunnel", after=UP),
    Line("rmpeer lost", "is removed", peers="lose lost"),
    # Docker leaves its firewall behind, so it starts late.
    Line("compose service-0", "service-0", needs_docker=True),
    Line("uninstall", "removed the interface of container-1", after=f"{UP} && sh containers.sh"),
    Line("reset", "removed the interface of container-1", is_last=True),
)

UNTIMED = {
    "expel": "it logs in to every host, and the emulated ones have no ssh",
    "kubernetes agent": "`busy_api_server` times its start",
    "kubernetes boot-guard": "only a node's pod runs it, and it asks no agent",
    "kubernetes wireguard": "only a node's pod runs it, and it asks no agent",
    "kubernetes uninstall": "it does on a node what `uninstall` does",
}
"""Why a command has no line."""
