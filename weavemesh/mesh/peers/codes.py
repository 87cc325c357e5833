"""Problem codes concerning other peers and the control links to them."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

INVITE_AGAIN = (
    "this host may have been excluded, so do not pass its secret on; on the host with the outdated secret, stop the "
    "agent, remove the secret file, and join with a new invitation"
)
"""Remedy shown when two hosts have different secrets. It warns against passing this host's secret on, because a host
cannot tell which secret is current, and its own may have been replaced after a leak.
"""

NO_ROUTE_TO_HOST = Code(
    name="no-route-to-host",
    severity="fault",
    meaning="A control link cannot be opened, because this host or a router has no route to the other host.",
    cause="Check `ip route get ADDRESS`. A powered-off host on the local network also causes this.",
    remedy="Start the other host, or repair the route. If the address is wrong, run `weavemesh forget ADDRESS`.",
    node_note=node.TARGETS,
    node_help=f"start the other host, or repair the route; {node.TARGETS}",
)
UNKNOWN_HOST_NAME = Code(
    name="unknown-host-name",
    severity="fault",
    meaning="A target's hostname does not exist, or the DNS server does not respond.",
    cause="`getent hosts NAME` performs the same lookup as the agent.",
    remedy="Fix DNS, or run `weavemesh forget NAME` and `weavemesh connect` with the right name.",
    node_remedy=f"fix DNS, or correct the name; {node.TARGETS}",
)
NOT_WEAVEMESH = Code(
    name="not-weavemesh",
    severity="fault",
    meaning="Something other than weavemesh listens on a target's address and port.",
    cause="`ss -tlnp` on that host shows the process.",
    remedy="Run `weavemesh forget ADDRESS`, and `weavemesh connect` with the right address and port.",
    node_remedy=f"correct the address or the port; {node.TARGETS}",
)
PROXY_FAILED = Code(
    name="proxy-failed",
    severity="fault",
    meaning="The HTTP proxy is unreachable, rejects the credentials, or refuses to connect to another host.",
    cause="Most proxies allow CONNECT only to port 443.",
    remedy="Correct the password or run `weavemesh set --proxy URL`, then restart the agent. If only port 443 is "
    "allowed, run `weavemesh set --port 443` on the other host, and restart its agent.",
    node_remedy="check the proxy's URL and password; if it allows only port 443, the other host must use that port; "
    f"{node.option('proxy', 'port')}",
)
PROXY_INTERCEPTS = Code(
    name="proxy-intercepts",
    severity="fault",
    meaning="The HTTP proxy intercepts TLS, or another process listens on the other host's port.",
    cause="`openssl s_client -proxy PROXY:PORT -connect HOST:PORT` shows the certificate's issuer, which should be "
    "weavemesh.",
    remedy="Exempt the host from TLS inspection by CONNECT destination, not by TLS server name: in Squid, use "
    "`dstdomain` or `dst`. Trusting the proxy's certificate cannot help, because the agents must see each other's "
    "certificates.",
)
WRONG_VERSION = Code(
    name="wrong-version",
    severity="fault",
    meaning="This agent and another have no protocol version in common.",
    cause="Compare `weavemesh version` on both hosts.",
    remedy="Upgrade the host with the older release.",
)
WRONG_CLOCK = Code(
    name="wrong-clock",
    severity="fault",
    meaning="Two hosts' clocks differ, which affects address leases. With a large skew, one rejects the other's "
    "certificate.",
    cause="Compare `date -u` on both hosts.",
    remedy="Correct the clock, preferably with NTP. The hosts reconnect automatically.",
)
WRONG_SECRET = Code(
    name="wrong-secret",
    severity="fault",
    meaning="Another host has a different cluster secret, so the two do not connect.",
    cause="One was expelled, missed a rotation, or belongs to another mesh, as after a rebuild with `up --init`. "
    "Compare `weavemesh secret fingerprint` with a trusted host.",
    remedy="Never copy the secret of a host that may have been excluded: it may have leaked. On the host with the "
    "outdated secret, stop the agent, remove the secret file, and join with a new invitation.",
    node_remedy="compare the secret's fingerprint in `weavemesh status --details` with a host that you trust, and "
    "correct the outdated side: the Secret `weavemesh` of a cluster, which reaches its nodes within two minutes, or a "
    "plain host with a new invitation; never copy the secret of a host that may have been excluded",
)
DUPLICATE_IDENTITY = Code(
    name="duplicate-identity",
    severity="fault",
    meaning="Two machines have the same identity, because a disk or a state directory was copied.",
    cause="`weavemesh status` on each machine shows which is the copy.",
    remedy="Run `weavemesh reset` on the copy. The problem clears two minutes after the copy stops. If it persists "
    "without one, someone else has the host's key: see docs/guides/secrets.md.",
    node_remedy="an agent on a copied node starts again as a new host by itself; if the problem persists for more than "
    "two minutes, somebody else may have this host's key: see docs/guides/secrets.md",
)
COPIED_HOST = Code(
    name="copied-host",
    severity="fatal",
    meaning="This host has left the mesh, because another machine had its identity first.",
    cause="Its disk or state directory is a copy.",
    remedy="Run `weavemesh reset` here, then `weavemesh up HOST` to join as a new host.",
    node_remedy=node.NEW_HOST,
)
