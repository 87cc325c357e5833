"""Tests the complete text output of the status, for a healthy mesh and for a mesh with problems."""

# ruff: noqa: E501 - the expected output has long lines

import msgspec
import pytest

from tests.unit.weavemesh.operations.status.parts import as_text
from tests.unit.weavemesh.sample import A, B, C, ailing_report, peers, sound_report
from weavemesh.operations.status import text as status_text
from weavemesh.operations.status.report import PathStatus

SOUND_OVERVIEW = """\
        Verdict: all is well
     Encryption: enabled; 2 of 2 other hosts have a live tunnel

        Version: 0.1.0

        Service: router
       Protocol: weavemesh 1
           Name: n1 (aaaaaaaaaaaaaaaa)
  PeerDiscovery: enabled
        Targets: 1
    Connections: 2 (2 established)
          Peers: 3 (with 6 established connections)

        Service: ipam
         Status: ready
          Range: 10.32.0.0/12
      IPv6Range: fd12:3456:789a::a20:0/108
         Active: 3 IPs here

        Service: tunnels
       Datapath: WireGuard, kernel
      Interface: wm0 (mtu 1420)
           Port: 6783 (UDP; TCP for control links, TLS 1.3)
         Secret: fingerprint k3jd9sl2
       Transfer: 235 MiB received, 4.0 KiB sent

        Service: cni
     Containers: 2

        Service: agent
            PID: 4711
         Uptime: 3 h 12 min
         Memory: 48.2 MiB
"""

SOUND_PEERS = """\
PEER  TUNNEL     ENDPOINT        SEEN  HANDSHAKE       RTT  RECEIVED     SENT  OWNS          ADDRESS    ID                VERSION
n1    this host  -               -     -                 -         -        -  10.32.0.0/13  10.32.0.1  aaaaaaaaaaaaaaaa  0.1.0
n2    live       192.0.2.2:6783  0 s   1 min 13 s  0.42 ms   118 MiB  2.0 KiB  10.40.0.0/14  10.40.0.1  bbbbbbbbbbbbbbbb  0.1.0
n3    live       192.0.2.3:6783  0 s   1 min 13 s  12.3 ms   118 MiB  2.0 KiB  10.44.0.0/14  10.44.0.1  cccccccccccccccc  0.1.0
"""

SOUND_CONNECTIONS = """\
    PEER  ADDRESS          STATE            RTT  SINCE      ID                INFO
->  n2    192.0.2.2:6783   established  0.50 ms  3 h 3 min  bbbbbbbbbbbbbbbb  encrypted, TLS 1.3
<-  n3    192.0.2.3:40112  established  12.0 ms  3 h 3 min  cccccccccccccccc  encrypted, TLS 1.3

PATH TO  VIA     ENDPOINT            RTT  LOSS  MTU            SINCE  WHY NOT DIRECT
n2       direct  192.0.2.2:6783  0.42 ms     -  1232           -
n3       direct  192.0.2.3:6783  12.3 ms     -  1420 unproven  -
"""

SOUND_TARGETS = """\
TARGET          STATE      PEER  ID                INFO
192.0.2.2:6783  connected  n2    bbbbbbbbbbbbbbbb
"""

SOUND_IPAM = """\
ready; range 10.32.0.0/12, IPv6 fd12:3456:789a::a20:0/108
PEER     IPS   SHARE  STATE                  ID                BLOCKS
n1    524288  50.0 %  3 active, 524284 free  aaaaaaaaaaaaaaaa  10.32.0.0/13
n2    262144  25.0 %  -                      bbbbbbbbbbbbbbbb  10.32.0.0/13
n3    262144  25.0 %  262000 free            cccccccccccccccc  10.32.0.0/13
"""

SOUND_PODS = """\
CONTAINER   ADDRESSES                         INTERFACE      ATTACHMENT
-           10.32.0.3                         wmvabcdef0123  demo/beef/eth0
shop/web-1  10.32.0.2, fd12:3456:789a::a20:2  wmv0123456789  k8s/0123/eth0
"""

AILING_OVERVIEW = """\
        Verdict: 4 problems
     Encryption: enabled; 1 of 2 other hosts have a live tunnel; packets for the others are dropped
        Problem: the route to 10.40.0.0/14 was refused
           Help: weavemesh help route-failed
        Problem: n3 is unreachable, last seen 2 min 12 s ago
         Remedy: check that weavemesh runs there and that TCP port 6783 is open between the hosts
           Help: weavemesh help peer-unreachable
        Problem: no connection to host9:6783: connection refused
         Remedy: check that weavemesh runs there and the port is open, or run `weavemesh forget host9:6783`
           Help: weavemesh help target-unreachable
        Problem: k8s/4567/eth0 has waited 8 s for an address: no host with free addresses answered
         Remedy: start hosts that own free addresses, or remove some pods
           Help: weavemesh help no-free-address

        Version: 0.1.0

        Service: router
       Protocol: weavemesh 1
           Name: n1 (aaaaaaaaaaaaaaaa)
  PeerDiscovery: enabled
        Targets: 2
    Connections: 3 (2 established, 1 retrying)
          Peers: 3 (with 4 established connections, 1 unreachable; not counting 1 removed)

        Service: ipam
         Status: ready
          Range: 10.32.0.0/12
      IPv6Range: fd12:3456:789a::a20:0/108
         Active: 3 IPs here
        Pending: 1 waiting for an address
        Removed: 1 host that still owns addresses

        Service: tunnels
       Datapath: WireGuard, userspace (wireguard-go)
      Interface: wm0 (mtu 1420)
           Port: 6783 (UDP; TCP for control links, TLS 1.3)
         Secret: fingerprint k3jd9sl2
       Transfer: 235 MiB received, 4.0 KiB sent

        Service: cni
     Containers: 0
       Policies: 2, for 1 container here; only observed, nothing is dropped

        Service: agent
            PID: 4711
         Uptime: 3 h 12 min
         Memory: 48.2 MiB
"""

AILING_PEERS = """\
PEER  TUNNEL        ENDPOINT        SEEN        HANDSHAKE       RTT  RECEIVED     SENT  OWNS          ADDRESS    ID                VERSION
n1    this host     -               -           -                 -         -        -  10.32.0.0/13  10.32.0.1  aaaaaaaaaaaaaaaa  0.1.0
n2    live          192.0.2.2:6783  0 s         1 min 13 s  0.42 ms   118 MiB  2.0 KiB  10.40.0.0/14  10.40.0.1  bbbbbbbbbbbbbbbb  0.1.0
n3    unreachable!  192.0.2.3:6783  2 min 12 s  6 min 40 s  12.3 ms   118 MiB  2.0 KiB  10.44.0.0/14  10.44.0.1  cccccccccccccccc  0.1.0

! n3 is unreachable, last seen 2 min 12 s ago; check that weavemesh runs there and that TCP port 6783 is open between the hosts
"""

AILING_CONNECTIONS = """\
    PEER  ADDRESS          STATE            RTT  SINCE      ID                INFO
->  n2    192.0.2.2:6783   established  0.50 ms  3 h 3 min  bbbbbbbbbbbbbbbb  encrypted, TLS 1.3
<-  n3    192.0.2.3:40112  established  12.0 ms  3 h 3 min  cccccccccccccccc  encrypted, TLS 1.3
->  -     host9:6783       retrying           -  -          -                 connection refused

PATH TO  VIA     ENDPOINT            RTT  LOSS  MTU            SINCE  WHY NOT DIRECT
n2       direct  192.0.2.2:6783  0.42 ms     -  1232           -
n3       direct  192.0.2.3:6783  12.3 ms     -  1420 unproven  -
"""

AILING_TARGETS = """\
TARGET          STATE      PEER  ID                INFO
192.0.2.2:6783  connected  n2    bbbbbbbbbbbbbbbb
host9:6783      retrying   -     -                 connection refused; next try in 7 s
"""

AILING_IPAM = """\
ready; range 10.32.0.0/12, IPv6 fd12:3456:789a::a20:0/108
PEER     IPS   SHARE  STATE                  ID                BLOCKS
n1    524288  50.0 %  3 active, 524284 free  aaaaaaaaaaaaaaaa  10.32.0.0/13
n2    262144  25.0 %  -                      bbbbbbbbbbbbbbbb  10.32.0.0/13
n3    262144  25.0 %  unreachable!           cccccccccccccccc  10.32.0.0/13
k8s/4567/eth0 waits for an address: no host with free addresses answered
n4 was removed; others use its addresses in 2 h at the earliest
"""


@pytest.mark.parametrize(
    ("report", "render", "text"),
    [
        (sound_report(), status_text.overview, SOUND_OVERVIEW),
        (sound_report(), status_text.peers, SOUND_PEERS),
        (sound_report(), status_text.connections, SOUND_CONNECTIONS),
        (sound_report(), status_text.targets, SOUND_TARGETS),
        (sound_report(), status_text.ipam, SOUND_IPAM),
        (sound_report(), status_text.pods, SOUND_PODS),
        (ailing_report(), status_text.overview, AILING_OVERVIEW),
        (ailing_report(), status_text.peers, AILING_PEERS),
        (ailing_report(), status_text.connections, AILING_CONNECTIONS),
        (ailing_report(), status_text.targets, AILING_TARGETS),
        (ailing_report(), status_text.ipam, AILING_IPAM),
        (ailing_report(), status_text.pods, "no containers\n"),
    ],
)
def test_output(report, render, text):
    assert as_text(render(report)) == text


def test_single_host_has_no_connections_and_targets():
    report = sound_report()
    router = msgspec.structs.replace(report.router, connections=(), targets=())
    alone = msgspec.structs.replace(report, router=router, peers=report.peers[:1])
    assert as_text(status_text.connections(alone)) == "no connections\n"
    assert as_text(status_text.targets(alone)) == "no targets\n"
    assert "    Connections: 0\n          Peers: 1 (with 2 established connections)\n" in status_text.overview(alone)


def test_nickname_cannot_send_terminal_codes():
    ours, second, _ = peers()
    report = msgspec.structs.replace(
        sound_report(), peers=(ours, msgspec.structs.replace(second, nickname="\x1b[2Jn2\nn3"))
    )
    text = as_text(status_text.peers(report))
    assert "\x1b" not in text
    assert "\\x1b[2Jn2\\nn3  live" in text
    assert len(text.splitlines()) == 3


def test_labels_end_in_the_column_of_weave_net():
    lines = [line for line in status_text.overview(ailing_report()).splitlines() if line]
    assert {line[status_text.LABEL_COLUMNS :][:2] for line in lines} == {": "}


def test_indirect_paths_and_error_counts_are_shown():
    report = sound_report()
    router = msgspec.structs.replace(
        report.router,
        indirect=(
            PathStatus(origin=A, peer=B, relay=C, reason="no UDP answer"),
            PathStatus(origin=B, peer=A, relay=None, reason="down"),
        ),
        counters={"forged": 3, "stale": 9, "hurried": 0},
    )
    shown = msgspec.structs.replace(report, router=router)
    assert "n1 -> n2: relay n3 (no UDP answer)\nn2 -> n1: no path (down)\n" in as_text(status_text.peers(shown))
    assert "        Refused: 3 forged\n" in status_text.overview(shown)


def test_table_of_peers_counts_many_blocks():
    report = sound_report()
    first = msgspec.structs.replace(report.peers[0], owned=("10.32.0.0/13", "10.40.0.0/14", "10.44.0.0/15"))
    assert "10.32.0.0/13 and 2 more" in as_text(status_text.peers(msgspec.structs.replace(report, peers=(first,))))


def test_a_device_is_not_counted_as_a_container():
    report = sound_report()
    phone = msgspec.structs.replace(report.pods[0], ident="_device:phone")
    assert "Containers: 2" in as_text(status_text.overview(msgspec.structs.replace(report, pods=(*report.pods, phone))))
