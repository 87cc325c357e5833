"""Problem codes concerning other peers and the control links to them."""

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
    meaning="A control link cannot be opened, because this host or a router has no route to the other host.",
    cause="`ip route get ADDRESS` shows the route. A host in the same network that is switched off causes this, too.",
    remedy="Start the other host, or repair the route. If the address is wrong, run `weavemesh forget ADDRESS`.",
)
UNKNOWN_HOST_NAME = Code(
    name="unknown-host-name",
    meaning="A host to connect to was given by a name, and the name server has no address for it or does not answer.",
    cause="`getent hosts NAME` asks in the same way as the agent.",
    remedy="Repair the name server, or run `weavemesh forget NAME` and `weavemesh connect` with the right name.",
)
NOT_WEAVEMESH = Code(
    name="not-weavemesh",
    meaning="Another process answers at the address and port of a host to connect to.",
    cause="`ss -tlnp` on that host shows which process has the port.",
    remedy="Run `weavemesh forget ADDRESS`, and `weavemesh connect` with the right address and port.",
)
PROXY_FAILED = Code(
    name="proxy-failed",
    meaning="The HTTP proxy of `--proxy` cannot be reached, rejects the user and password, or refuses to connect to "
    "another host.",
    cause="The message has the proxy's response. Most proxies allow the method CONNECT only to port 443.",
    remedy="Correct `--proxy` or the password, and restart the agent. If only port 443 is allowed, start the other "
    "host with `--port 443`.",
)
PROXY_INTERCEPTS = Code(
    name="proxy-intercepts",
    meaning="The HTTP proxy answers the TLS handshake itself, or another program listens at the other host's port.",
    cause="`openssl s_client -proxy PROXY:PORT -connect HOST:PORT` shows who has issued the certificate. That of an "
    "agent names weavemesh as its issuer.",
    remedy="Have the host exempted from the proxy's TLS inspection, by the destination of CONNECT and not by the TLS "
    "server name: in Squid, with `dstdomain` or `dst`. Trusting the proxy's certificate cannot help, "
    "because both agents must see each other's certificates.",
)
WRONG_VERSION = Code(
    name="wrong-version",
    meaning="The agent on another host speaks no version of the protocol that this one knows.",
    cause="Compare `weavemesh version` on both hosts.",
    remedy="Upgrade the host with the older release.",
)
WRONG_CLOCK = Code(
    name="wrong-clock",
    meaning="The clocks of two hosts differ. Leases of addresses depend on them. If they differ much, one host "
    "does not accept the certificate of the other.",
    cause="Compare `date -u` on both hosts.",
    remedy="Set the wrong clock, best with NTP. The hosts then connect by themselves.",
)
WRONG_SECRET = Code(
    name="wrong-secret",
    meaning="Another host has a different cluster secret, so the two do not connect.",
    cause="One of them was excluded by `weavemesh expel`, has missed a rotation, or belongs to another mesh. Compare "
    "`weavemesh secret fingerprint` with a host that you trust.",
    remedy="Never copy the secret of a host that may have been excluded: it may have leaked. On the host with the "
    "outdated secret, stop the agent, remove the secret file, and join with a new invitation.",
)
DUPLICATE_IDENTITY = Code(
    name="duplicate-identity",
    meaning="Two machines have the same identity, because a disk or a state directory was copied.",
    cause="Run `weavemesh status` on both machines. The copy says that it is a copy.",
    remedy="Run `weavemesh reset` on the copy. The problem ends two minutes after the copy has stopped. If it stays "
    "although you have no such machine, somebody else has the host's key: see docs/guides/compromised-host.md.",
)
COPIED_HOST = Code(
    name="copied-host",
    meaning="This host has the identity of another machine that was there first. So it has left the mesh.",
    cause="Its disk or its state directory is a copy. The message names the other machine if that is known.",
    remedy="Run `weavemesh reset` here, and then `weavemesh up HOST` to join as a new host.",
)
