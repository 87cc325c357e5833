"""Two real hosts: the state that their agents store, and what their commands print."""

import json
import shutil
import time
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from gossip.mesh import decode_snapshot
from ipam_crdt.snapshot import read_snapshot
from tests.released.decoders import plain
from tests.toolkit import changing_dns as dns
from tests.toolkit import multicast
from tests.toolkit.agent import SECRET_FILE, file_of, resolve, wait_until_well
from tests.toolkit.containerd import prepare_plugins
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import Lab, Machine, Pod, wait_until
from tests.toolkit.libcni import Libcni
from tests.toolkit.podman import podman_on
from weavemesh.access.admin import saved as saved_revision
from weavemesh.access.admin.trust import TrustFiles
from weavemesh.access.devices import saved as saved_devices
from weavemesh.access.invitations import service as invitations
from weavemesh.access.routes import saved as saved_routes
from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory, seal, unseal
from weavemesh.config import last_start
from weavemesh.config.last_start import saved_options
from weavemesh.config.options import KEPT
from weavemesh.containers.multicast import model as groups
from weavemesh.containers.pods import delegated
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.credentials.identity import Identity
from weavemesh.kube.cluster_cache import ClusterCache, load_cache
from weavemesh.mesh.connectivity.liveness.answered_peers import read_answered
from weavemesh.mesh.directory import service as names
from weavemesh.mesh.guard import saved as saved_guard
from weavemesh.operations.mirror import saved as saved_mirrors
from weavemesh.policy import sources as policies
from weavemesh.policy.domains import address_file, former_resolvers

STATE = "/var/lib/weavemesh"
NAMES = ("one", "other")
OPTIONS = ("--ipalloc-range=10.48.0.0/16", "--nickname=first", "--dns-domain=sample.internal", "--no-masquerade")
POLICIES = """\
policies: {database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: closed}}, policyTypes: [Ingress]}
"""
DOMAIN_POLICY = """policies: {pay: {for: app=pay, out: [{to: "domain:*.example.com"}]}}"""
LOOKED_UP, NOT_LOOKED_UP = 7, 8
"""Numbers of `changing_dns`."""
GROUP = "239.1.1.1"
ROUTED = "198.51.100.0/24"
"""A network behind the second host."""
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
NOT_RECORDED = shutil.ignore_patterns("lock", "reserve")

NAMED_BY_DATA = (".counters", ".labels")
"""Objects whose fields are not fixed."""
KINDS = {
    dict: "object", list: "array", str: "string", int: "number", float: "number", bool: "boolean", type(None): "null"
}  # fmt: skip
OUTPUTS = """\
version
help no-tunnel
status
status peers
status connections
status multicast
status targets
status ipam
status places
status pods
up 192.0.2.2
connect 192.0.2.2
forget 192.0.2.2
check other
why other
why demo/web demo/zeek tcp/5432
netcheck
flows
ps
ps --all
dns add scanner 192.168.1.8
dns list
dns remove scanner
dns-args
route add 203.0.113.0/24 --via other
route list
set --mtu auto
set
route remove 203.0.113.0/24
device add phone
device list
device set phone --label role=guest
device remove phone
policy apply /etc/policies.yaml
policy list
policy delete closed
mirror
mirror demo/web --stop
ipam lookup 10.48.0.2
ipam allocate scanner
ipam release scanner
ipam claim scanner 10.48.0.98
hide
expose
attach scanner
detach scanner
cni install --bin-dir /run/cni --conf-dir /run/cni
cni uninstall --bin-dir /run/cni --conf-dir /run/cni
admin create
admin show
apply /etc/policies.yaml
apply --show
admin forget --clear
invite
invite --revoke
secret
secret fingerprint
rotate-key
stop
down
reset
"""
"""Commands that print JSON, in an order in which all of them succeed."""


def hosts(lab: Lab) -> tuple[Machine, Machine]:
    """Two hosts on one wire, 192.0.2.1 and 192.0.2.2, without a secret. The second is the resolver of the first."""
    one, other = map(lab.machine, NAMES)
    lab.wire(one, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
    dns.set_resolvers(one, "192.0.2.2")
    other.ip("route", "add", ROUTED, "dev", "eth0")
    return one, other


def look_up_domain(host: Machine, resolver: Machine) -> Pod:
    """Add the container `pay` with a policy for domains, and let it look up one of them. For the two `hosts`."""
    host.apply_policy(DOMAIN_POLICY)
    pay, _ = host.add_container("pay")
    with dns.resolver(resolver, "192.0.2.2"):
        answer = pay.call(lambda: dns.look_up(str(GATEWAY_IPV4), f"{LOOKED_UP}.example.com"))
    assert dns.addresses_in(answer) == [dns.address(LOOKED_UP)]
    return pay


def record(folder: Path) -> None:
    """Let agents store everything that they can, and write it to the folder."""
    with Lab() as lab:
        one, other = hosts(lab)
        secret = one.weavemesh("secret").stdout
        for machine in (one, other):
            machine.write_file(SECRET_FILE, secret)
        one.weavemesh("up", *OPTIONS)
        other.weavemesh("up", "192.0.2.1", OPTIONS[0])
        one.add_pod("web")
        zeek = other.add_pod("zeek")
        zeek.run("ip", "address", "add", GROUP, "dev", "eth0", "autojoin")
        wait_until(lambda: multicast.listed(one), what="the member of the group")
        look_up_domain(one, other)
        one.add_container("db")
        one.weavemesh("expose")
        one.weavemesh("ipam", "claim", "printer", "10.48.0.99")
        one.weavemesh("dns", "add", "printer", "192.168.1.9")
        one.write_file("/etc/policies.yaml", POLICIES)
        one.weavemesh("policy", "apply", "/etc/policies.yaml")
        wait_until(lambda: "zeek" in one.weavemesh("ps", "--all").stdout, what="the collector's name")
        one.weavemesh("mirror", "web", "--to", "zeek", "--port", "tcp/5432")
        for machine in (other, one):
            machine.weavemesh("route", "add", ROUTED, "--via=other")
        (folder / "laptop.conf").write_text(
            one.weavemesh("device", "add", "laptop", "--label=app=web", "--no-dns").stdout
        )
        invited = {name: json.loads(one.weavemesh("invite", "--json").stdout) for name in ("open", "revoked")}
        one.weavemesh("invite", "--revoke", invited["revoked"]["id"])
        write_json(folder / "invitations.json", invited)
        wait_until_well(one, other)
        seen = {
            machine.name: view(machine) | groups_and_domains(machine) | routes_and_devices(machine)
            for machine in (one, other)
        }
        links = {machine.name: pod_links(machine) for machine in (one, other)}
        for machine in (one, other):
            machine.weavemesh("stop")
        # Only a host that relays packets of others has the first file, and only a node of Kubernetes the others.
        with StateDirectory.open(file_of(one, STATE)) as opened:
            opened.write(state_files.RELAY, json.dumps({seen["other"]["name"]: 7}).encode())
            opened.write(state_files.CLUSTER_NODES, json.dumps({"node2": seen["other"]["name"]}).encode())
        cache = ClusterCache(cluster="uid", founder="node1", targets=("192.0.2.2:6783",), advertised=(), place="a/b")
        cache.save(file_of(one, STATE))
        for machine in (one, other, _host_with_bridge(lab)):
            shutil.copytree(file_of(machine, STATE), folder / machine.name, ignore=NOT_RECORDED)
        _record_engines(lab, folder / "engines")
        (folder / "secret").write_text(secret)
        (folder / "boot-id").write_bytes(BOOT_ID.read_bytes())
    write_json(folder / "seen.json", seen)
    write_json(folder / "pod-links.json", links)
    write_json(folder / "stored.json", {name: read(folder / name) for name in (*NAMES, "bridged", "engines")})


def _host_with_bridge(lab: Lab) -> Machine:
    """A stopped host of another mesh, on which another CNI plugin has connected a pod. Its files are only read."""
    host = lab.machine("bridged")
    prepare_plugins(host)
    host.weavemesh("secret", "--write")
    host.weavemesh("up")
    host.weavemesh("cni", "install")
    host.add_netns("web")
    plugin = {"type": "bridge", "bridge": "wmbr0", "isGateway": True, "ipam": {"type": "weavemesh-ipam"}}
    Libcni(host, [plugin], version="0.4.0").add("web", "/run/netns/web")
    wait_until(lambda: any(pod.veth for pod in delegated._load(file_of(host, STATE)).pods.values()), what="the veth")
    host.weavemesh("stop")
    return host


def _record_engines(lab: Lab, folder: Path) -> None:
    """Record a host of another mesh with one container of Docker and one of Podman. Its files are only read."""
    host = lab.machine("engines")
    with podman_on(host) as podman, dockerd(host) as docker:
        host.weavemesh("up", "--init")
        docker.wait_for_network()
        docker.start("web", "--label=app=web", "--network-alias=www", "--publish=8080:80")
        podman.start("db", "--label=app=db", "--network-alias=sql")
        wait_until(lambda: resolve(host, "www") and resolve(host, "sql"), what="the aliases")
        host.weavemesh("stop")
        shutil.copytree(file_of(host, STATE), folder, ignore=NOT_RECORDED)
        host.weavemesh("up")  # Without the agent, Docker waits long to remove its container.


def write_json(path: Path, value: object) -> None:
    path.write_text(json.dumps(value, indent=1, sort_keys=True) + "\n")


def pod_links(machine: Machine) -> dict[str, str]:
    """The host's ends of all pods' interfaces, with the alias in which the agent stores whose they are."""
    return {
        link["ifname"]: link["ifalias"]
        for link in json.loads(machine.ip("-j", "link"))
        if link["ifname"].startswith("wmv")
    }


def copy(recorded: Path, target: Path) -> None:
    """Copy a state folder. Git keeps no private modes."""
    target.mkdir(mode=0o700)
    for file in recorded.iterdir():
        (target / file.name).touch(mode=0o600)
        (target / file.name).write_bytes(file.read_bytes())
    # The addresses of domains are kept until the next boot, so the copy must be one of this boot.
    if (domains := state_files.DOMAINS.path(target)).exists():
        recorded_boot = seal((recorded.parent / "boot-id").read_bytes())
        domains.write_bytes(domains.read_bytes().replace(recorded_boot, seal(BOOT_ID.read_bytes())))


def restore(folder: Path, machine: Machine) -> None:
    """Put the recorded files on a host, and create the interfaces of its pods."""
    copy(folder / machine.name, file_of(machine, STATE))
    if (path := file_of(machine, STATE) / state_files.INVITATIONS.name).exists():
        records = msgspec.msgpack.decode(unseal(path.read_bytes()))
        postponed = {name: record | {"expires_at": time.time() + 3600} for name, record in records.items()}
        path.write_bytes(seal(msgspec.msgpack.encode(postponed)))
    machine.write_file(SECRET_FILE, (folder / "secret").read_text())
    seen = json.loads((folder / "seen.json").read_text())[machine.name]
    # Since 0.3.0, the labels of a container count only for the interface index that was stored with them.
    entries = json.loads((folder / "stored.json").read_text())[machine.name]["names"]
    links = json.loads((folder / "pod-links.json").read_text())[machine.name]
    for number, (link, alias) in enumerate(links.items(), start=100):
        mac, index = alias.split()[3], entries.get(alias.split()[1], {}).get("link_index") or number
        machine.ip("netns", "add", link)
        peer = ("peer", "name", "eth0", "address", mac, "netns", link)
        machine.ip("link", "add", link, "index", str(index), "type", "veth", *peer)
        machine.ip("link", "set", link, "alias", alias)
        machine.ip("-n", link, "link", "set", "eth0", "up")
        for address in seen["pods"][alias.split()[1]]:
            machine.ip("-n", link, "address", "add", address, "dev", "eth0", *(["nodad"] if ":" in address else []))
        for group, members in seen.get("groups", {}).items():
            if alias.split()[4] in members:
                machine.ip("-n", link, "address", "add", group, "dev", "eth0", "autojoin")


def start(lab: Lab, folder: Path) -> tuple[Machine, Machine]:
    """Start agents on two hosts that have the recorded state."""
    one, other = hosts(lab)
    for machine in (one, other):
        restore(folder, machine)
        # The range and the hosts are kept. Other options count only if they are given.
        machine.weavemesh("up", *(OPTIONS[1:] if machine is one else ()))
    wait_until_well(one, other)
    return one, other


def read(recorded: Path) -> dict[str, Any]:
    """What this release reads in each file of a recorded state folder."""
    with TemporaryDirectory() as temporary:
        copy(recorded, Path(temporary) / "state")
        with StateDirectory.open(Path(temporary) / "state") as folder:
            return stored(folder)


def view(machine: Machine) -> dict[str, Any]:
    """What must be the same after an upgrade, from the output of commands."""

    def ask(*command: str) -> Any:
        return json.loads(machine.weavemesh(*command, "--json").stdout)

    status = machine.status()
    return {
        "name": status["agent"]["name"],
        "peers": {
            peer["name"]: {key: peer[key] for key in ("nickname", "public_key", "owned", "addresses")}
            for peer in status["peers"]
        },
        "pods": {pod["ident"]: pod["addresses"] for pod in status["pods"]},
        "addresses": status["ipam"]["active"],
        "names": ask("dns", "list"),
        "policies": ask("policy", "list"),
        "mirrors": ask("mirror"),
        "files": dict.fromkeys(machine.run("ls", "/run/weavemesh").stdout.split(), True),
    }


def groups_and_domains(machine: Machine) -> dict[str, Any]:
    """The members of multicast groups, and which addresses of domains the container `pay` of this host may reach."""

    def is_allowed(address: str) -> bool:
        return "egress is allowed" in machine.weavemesh("why", "pay", address, "tcp/443", check=False).stdout

    addresses = map(dns.address, (LOOKED_UP, NOT_LOOKED_UP))
    return {"groups": multicast.listed(machine), "domains": {address: is_allowed(address) for address in addresses}}


def routes_and_devices(machine: Machine) -> dict[str, Any]:
    """The routes and the devices of a host, without the fields that change while a device is connected."""
    routes, devices = (json.loads(machine.weavemesh(noun, "list", "--json").stdout) for noun in ("route", "device"))
    stable = ("name", "addresses", "labels", "public_key", "missing_networks")
    local = (device for device in devices if device.get("is_local", True))
    return {"routes": routes, "devices": [{key: device[key] for key in stable} for device in local]}


def outputs(machine: Machine, *, lines: Iterable[str] | None = None) -> dict[str, dict[str, str]]:
    """The fields of what commands print as JSON, and their types. `lines` selects some of OUTPUTS."""
    machine.write_file("/etc/policies.yaml", POLICIES)
    machine.add_netns("scanner")
    lines = OUTPUTS.splitlines() if lines is None else lines
    return {line: fields(json.loads(machine.weavemesh(*line.split(), "--json").stdout)) for line in lines}


def fields(value: Any, path: str = "answer") -> dict[str, str]:
    """The type of a value and of all its parts, by their path such as `answer.peers[].name`."""
    found = {path: KINDS[type(value)]}
    if isinstance(value, dict):
        for name, below in value.items():
            found |= fields(below, f"{path}.*" if path.endswith(NAMED_BY_DATA) else f"{path}.{name}")
    for below in value if isinstance(value, list) else ():
        found |= fields(below, f"{path}[]")
    return found


def stored(folder: StateDirectory) -> dict[str, Any]:
    """What this release reads in each file of a state folder."""
    own = Identity.load_or_create(folder.path)
    return {
        "identity.key": own.name,
        "wireguard.key": str(own.wireguard_public_key),
        "last-options.json": plain(saved_options(folder.path)),
        # The next epoch would make the guard outdated, so it is read first.
        "guard": plain(saved_guard.read(folder.path, state_dir=folder.path)),
        "epoch": folder.next_epoch(0),
        "ipv6-range": plain(folder.read(state_files.IPV6_RANGE)),
        "mesh": plain(decode_snapshot(folder.read(state_files.MESH) or b"")),
        "ring": plain(read_snapshot(folder.read(state_files.RING) or b"")),
        "names": plain(names._read(folder)),
        "policies": plain(policies._load(folder)),
        "mirrors": plain(saved_mirrors.read(folder)),
        "relay": json.loads(folder.read(state_files.RELAY) or b"{}"),
        "kubernetes": plain(load_cache(folder)),
        "answered": read_answered(folder),
        "delegated": plain(delegated._load(folder.path)),
        "groups": plain(groups.decode(folder.read(state_files.GROUPS) or b"")),
        "domains": plain(address_file.AddressFile(folder.path).read(now=0)),
        "routes": plain(saved_routes.read(folder, options={})),
        "signed-routes": plain(saved_routes.read_file(folder, file=state_files.SIGNED_ROUTES)),
        "revision": plain(saved_revision.read(folder)),
        "admin.trust": plain(TrustFiles(folder.path, folder.path, folder.path / "secret").read()),
        "invited-options": plain(last_start.read(folder.path).kept.without(KEPT)),
        "cluster-nodes": folder.load(state_files.CLUSTER_NODES, dict[str, str]),
        "resolvers": plain(folder.load(state_files.RESOLVERS, former_resolvers._Saved)),
        "devices": _stored_devices(folder),
        "invitations": plain(folder.load(state_files.INVITATIONS, dict[str, invitations.Record]) or {}),
    }


def _stored_devices(folder: StateDirectory) -> Any:
    """None without a file, because the reader then generates a host key. `plain` would redact the keys."""
    if folder.read(state_files.DEVICES) is None:
        return None
    encoded = msgspec.msgpack.encode(saved_devices.read(folder), enc_hook=saved_devices._raw)
    return plain(msgspec.msgpack.decode(encoded))
