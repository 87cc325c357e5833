"""Things that programs do in a container. To add one, add a row; `model.py` explains the fields."""

from tests.containers import steps
from tests.containers.model import Manual, Row
from tests.containers.steps import from_outside, on_its_host

_DIFFERENCES = "reference/compose.md#differences-from-dockers-own-network"
TWO_ADDRESSES = Manual(_DIFFERENCES, "`hostname -i` prints two addresses")
TWO_INTERFACES = Manual(_DIFFERENCES, "The default route does not use the mesh")
NEW_ADDRESS = Manual(_DIFFERENCES, "gets a new address")
POD_ORDER = Manual(_DIFFERENCES, "glibc puts the IPv6 address of a name first")
POD_LOCALHOST = Manual(_DIFFERENCES, "`localhost` resolves to `::1` first")
POD_DNS_PORT = Manual(_DIFFERENCES, "to port 53")

_OF_PODMAN = "reference/podman.md#differences-from-dockers-own-network"
PODMAN_ADDRESSES = Manual(_OF_PODMAN, "`hostname -i` prints two addresses")
PODMAN_NEW_ADDRESS = Manual(_OF_PODMAN, "gets a new address")
PODMAN_DNS_PORT = Manual(_OF_PODMAN, "to port 53")

ON_THE_BRIDGE = TWO_INTERFACES(weavemesh="bridge", compose="bridge")
BOTH_FAMILIES = TWO_ADDRESSES(weavemesh="server server6", pod="server server6") | PODMAN_ADDRESSES(
    podman="server server6"
)
IPV6_FIRST = POD_ORDER(pod="server6 server")
SEVERAL = "finds several addresses"
MOVED = "new address"
MOVES = NEW_ADDRESS(weavemesh=MOVED, compose=MOVED, pod=MOVED) | PODMAN_NEW_ADDRESS(podman=MOVED)
RANDOM_PORT = POD_DNS_PORT(pod="changed") | PODMAN_DNS_PORT(podman="changed")

# One line is one row.
# fmt: off
ROWS = (
    # A container's own address.
    Row("hostname-i", "hostname -i | wc -w", "1", TWO_ADDRESSES(weavemesh="2", pod="2") | PODMAN_ADDRESSES(podman="2")),
    Row("hostname-i-busybox", "busybox hostname -i | wc -w", "1"),
    Row("hostname-glibc", "glibc-lookup $(hostname) | head -1", "client", POD_ORDER(pod="client6")),
    Row("hostname-musl", "musl-lookup $(hostname) | head -1", "client"),
    Row("hostname-go", "go-lookup $(hostname) | head -1", "client"),
    Row("hostname-java", "java-client own", "client"),
    Row("hostname-node", "node-client own", "client", POD_ORDER(pod="client6")),
    Row("address-of-default-route", "probe route_source $OUTSIDE", "client", ON_THE_BRIDGE),
    Row("address-towards-server", "probe route_source $SERVER_IPV4", "client"),

    # The order of a name's addresses.
    Row("order-glibc", "glibc-lookup $SERVER", "server", BOTH_FAMILIES | IPV6_FIRST),
    Row("order-musl", "musl-lookup $SERVER", "server", BOTH_FAMILIES),
    Row("order-go", "go-lookup $SERVER", "server", BOTH_FAMILIES),

    # A server on 0.0.0.0, and a client that tries only the first address.
    Row("first-address-glibc", "probe first_address $SERVER", "client", POD_ORDER(pod="refused")),
    Row("first-address-musl", "probe source $(musl-lookup $SERVER | head -1)", "client"),
    Row("first-address-java", "java-client connect $SERVER", "client"),
    Row("first-address-node", "node-client connect $SERVER", "client", POD_ORDER(pod="refused")),
    Row("all-addresses", "probe source $SERVER", "client"),
    Row("localhost-glibc", "probe first_address localhost", "127.0.0.1", POD_LOCALHOST(pod="refused")),
    Row("localhost-musl", "musl-lookup localhost | head -1", "127.0.0.1", POD_LOCALHOST(pod="::1")),
    Row("localhost-go", "go-lookup localhost | head -1", "127.0.0.1", POD_LOCALHOST(pod="::1")),
    Row("localhost-java", "java-client connect localhost", "127.0.0.1"),
    Row("localhost-node", "node-client connect localhost", "127.0.0.1", POD_LOCALHOST(pod="refused")),

    # The source that a server sees.
    Row("source-at-dual-stack-server", "probe source $SERVER 81", "client", POD_ORDER(pod="client6")),
    Row("source-of-udp", "probe udp_source $SERVER", "client"),
    Row("source-outside", "probe source $OUTSIDE", "host"),

    # NAT, with the requirements of RFC 4787: 1, 3, 8, 9, 12 and 14.
    Row("nat-one-mapping", "probe mappings $OUTSIDE:80 $OUTSIDE:3478 $OUTSIDE2:3478", "1"),
    Row("nat-keeps-port", "probe keeps_port $OUTSIDE 3478", "kept"),
    Row("nat-keeps-port-of-dns", "probe keeps_port $OUTSIDE 53", "kept", RANDOM_PORT),
    Row("nat-filters-other-address", "probe filtering $OUTSIDE $OUTSIDE2", "filtered"),
    Row("nat-filters-other-port", "probe filtering $OUTSIDE $OUTSIDE", "filtered"),
    Row("nat-hairpin", "probe download $OWN_HOST $OWN_PORT", "complete"),
    Row("nat-passes-icmp", "probe closed_udp_port $OUTSIDE", "refused"),
    Row("nat-passes-fragments", "probe udp_source $OUTSIDE 80 4000", "host"),

    # Large packets. The servers outside ignore ICMP.
    Row("fragments", "probe udp_source $SERVER 80 4000", "client"),
    Row("download-from-outside", "probe download $OUTSIDE", "complete"),
    Row("nested-download-from-outside", "nested probe download $OUTSIDE", "complete"),
    Row("nested-upload-to-outside", "nested probe upload $OUTSIDE", "complete"),
    Row("nested-download", "nested probe download $SERVER_IPV4", "complete"),

    # Published ports.
    Row("published-sees-visitor", from_outside("probe source $SERVER_HOST $SERVER_PORT"), "visitor"),
    Row("published-udp-sees-visitor", from_outside("probe udp_source $SERVER_HOST $SERVER_PORT"), "visitor"),
    Row("published-upload", from_outside("probe upload $SERVER_HOST $SERVER_PORT"), "complete"),
    Row("published-at-loopback", on_its_host("probe download 127.0.0.1 $SERVER_PORT"), "complete"),
    Row("published-to-container", "probe download $SERVER_HOST $SERVER_PORT", "complete"),

    # Servers that vanish or restart.
    Row("closed-port", "probe source $SERVER_IPV4 9", "refused"),
    Row("killed-server", steps.kill_server, "ends, fails"),
    Row("server-loses-power", steps.cut_power, "reset"),
    Row("stop-and-start", steps.stop_and_start, "same address", MOVES),

    # Real clusters.
    Row("consul-starts", steps.start_consul, "runs", TWO_INTERFACES(weavemesh=SEVERAL, compose=SEVERAL)),
    Row("consul-joins", steps.join_consul, "client server"),
    Row("redis-cluster", steps.form_redis_cluster, "client server server", POD_ORDER(pod="client6 server6 server6")),
)
# fmt: on
