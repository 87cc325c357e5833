"""netavark's calls take the way of CNI calls, and a Podman container is closed until its labels are known."""

import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from tests.unit.weavemesh.containers.cni.fakes import FakeHost, body_of, call, netns
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.containers.cni.engine_labels import DESCRIBE
from weavemesh.containers.cni.frame import Call
from weavemesh.containers.cni.request import ENGINE_VARIABLE, decode
from weavemesh.containers.podman import netavark
from weavemesh.mesh.directory.model import PublishedPort
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies

ID = "ab" * 32
PORTS = [{"container_port": 53, "host_ip": "127.0.0.1", "host_port": 5353, "protocol": "tcp,udp", "range": 2}]


def netavark_call(command, netns_fd=None, **changes):
    given = {
        "container_id": ID,
        "container_name": "web",
        "port_mappings": None,
        "network": {"name": "weavemesh", "internal": False, "subnets": None},
        "network_options": {"aliases": [ID[:12]], "interface_name": "eth1", "static_ips": None, "static_mac": None},
    }
    environment = {"CNI_COMMAND": command, "CNI_CONTAINERID": ID, "CNI_NETNS": "/run/netns/web"}
    return Call(environment, json.dumps(given | changes).encode(), netns_fd, None, is_netavark=True)


async def test_setup_and_teardown():
    plugin = (host := FakeHost()).plugin()
    with netns() as descriptor:
        status = body_of(await plugin.perform(netavark_call("ADD", descriptor)))
    assert status["interfaces"]["eth1"]["subnets"][0]["ipnet"].endswith("/32")
    answer = await plugin.perform(netavark_call("DEL"))
    assert (answer.status, answer.stdout) == (0, b"") and host.is_empty()


@pytest.mark.parametrize(("given", "address"), [("127.0.0.1", "127.0.0.1"), ("", "0.0.0.0"), ("::", "::")])
def test_a_range_of_ports_has_the_address_that_podman_shows(given, address):
    ports = netavark.decode(netavark_call("ADD", port_mappings=[PORTS[0] | {"host_ip": given}])).ports
    assert ports == tuple(PublishedPort(protocol, address, 5353, 53, 2) for protocol in ("tcp", "udp"))


async def test_a_second_mesh_network_is_refused_unless_the_first_has_ended():
    host, second = FakeHost(), {"network": {"name": "second"}}
    with netns() as descriptor:
        assert (await host.plugin().perform(netavark_call("ADD", descriptor))).status == 0
        refusal = await host.plugin().perform(netavark_call("ADD", descriptor, **second))
        assert "through the network weavemesh" in body_of(refusal)["error"] and len(host.addresses.held) == 1
        host.wiring.wired.clear()
        assert (await host.plugin().perform(netavark_call("ADD", descriptor, **second))).status == 0


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"port_mappings": [PORTS[0] | {"protocol": "dccp"}]}, "is not tcp, udp or sctp"),
        ({"port_mappings": [PORTS[0] | {"host_ip": "localhost"}]}, "is not an IP address"),
        ({"port_mappings": [PORTS[0] | {"host_port": 65535}]}, "between 1 and 65535"),
        ({"port_mappings": [PORTS[0] | {"range": 60_000}] * 100}, "at most 400,000 ports"),
        ({"network": {"name": "inner", "internal": True}}, "without --internal"),
        ({"network": None}, "cannot be decoded"),
    ],
)
async def test_a_refusal_has_netavarks_form_and_leaves_nothing(changes, words):
    host = FakeHost()
    with netns() as descriptor:
        answer = await host.plugin().perform(netavark_call("ADD", descriptor, **changes))
    assert answer.status == 1 and words in body_of(answer)["error"] and host.is_empty()


@asynccontextmanager
async def added(path, **variables):
    """Yield the CNI service of an agent that has allocated an address for an ADD with these variables."""
    async with running_agent(path) as agent:
        cni, addresses = agent.services["CniService"], agent.services["PodService"].addresses
        request = decode(call("ADD", **{"CNI_CONTAINERID": ID, "CNI_ARGS": "K8S_POD_NAME=web"} | variables))
        await cni._plugin._allocate(request)
        yield SimpleNamespace(cni=cni, entry=lambda: addresses.entry_of(request.ident))


@pytest.mark.parametrize(
    ("variables", "is_described"),
    [
        ({}, False),
        ({"CNI_ARGS": "K8S_POD_NAMESPACE=web;K8S_POD_NAME=web"}, False),
        ({"CNI_ARGS": "", ENGINE_VARIABLE: "nerdctl"}, False),
        ({"CNI_ARGS": "", "CNI_CONTAINERID": "default-web", ENGINE_VARIABLE: "ctr"}, False),
        ({"CNI_ARGS": "K8S_POD_NAMESPACE=web;K8S_POD_NAME=web;K8S_POD_UID=1"}, True),
        ({"CNI_ARGS": ""}, True),
        ({"CNI_CONTAINERID": "short"}, True),
    ],
    ids=["Podman 4", "Podman 3", "nerdctl", "ctr", "a kubelet", "no name", "another runtime"],
)
async def test_labels_are_unknown_if_an_engine_keeps_them(tmp_path, variables, is_described):
    async with added(tmp_path, **variables) as container:
        assert container.entry().is_described == is_described


async def test_only_a_description_with_labels_opens_the_container(tmp_path):
    networks = {"net": {"Aliases": ["WWW", ID[:12], "web", "no name"]}, "podman": {"Aliases": ["other"]}}
    described = {"Id": ID, "Config": {"Labels": {"app": "web"}}, "NetworkSettings": {"Networks": networks}}
    async with added(tmp_path) as container:
        for output in ([], [{"Id": ID}], [described | {"Id": "cd" * 32}], [described | {"Pod": "p"}], [described]):
            assert not container.entry().is_described
            await container.cni.perform(call(DESCRIBE, json.dumps(output).encode()))
        entry = container.entry()
    assert entry.is_described and entry.labels == {"app": "web"}
    assert (entry.description.aliases, entry.description.unfiltered) == (("www",), ("podman",))


async def test_the_labels_of_the_containers_pod_count_too(tmp_path):
    infra = json.dumps([{"Id": ID, "Pod": "p", "Config": {"Labels": {"own": "1"}}}])
    async with added(tmp_path) as container:
        await container.cni.perform(call(DESCRIBE, f'{infra}\0{{"app": "web"}}\n\0'.encode()))
        assert container.entry().labels == {"app": "web", "own": "1"}


async def test_a_policy_selects_a_pod_by_the_labels_of_any_of_its_containers(tmp_path):
    infra = json.dumps([{"Id": ID, "Pod": "p", "Config": {"Labels": None}}])
    subjects = {"shop": "app=shop", "db": "app=db", "front": "tier=front", "back": "tier=back", "new": "!known"}
    written = {name: {"for": subject, "in": "none"} for name, subject in subjects.items()}
    policies = Policies(
        read({"policies": written | {"mixed": {"for": "app=db,tier=front", "in": "any"}}}, is_local=True)
    )
    async with added(tmp_path) as container:

        async def selected_with(*members):
            lines = "".join(f"{json.dumps(labels)}\n" for labels in members)
            await container.cni.perform(call(DESCRIBE, f'{infra}\0{{"app": "shop"}}\n\0{lines}\0'.encode()))
            return {policy.name for policy in policies.selecting(container.entry())}

        assert await selected_with({"tier": "front", "known": ""}, {"app": "db", "tier": "back"}) == {*subjects}
        assert container.entry().labels == {"app": "shop", "tier": "front", "known": ""}
        assert await selected_with(None) == {"shop", "new"}
        assert container.entry().labels == {"app": "shop"}
