"""Two clusters with equal names and ranges join one mesh by the guide. The tests run in the order of its life."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address
from types import SimpleNamespace

import pytest
import yaml

from tests.kubernetes.administrator import Administrator, with_options
from tests.kubernetes.kubeadm_images import REPOSITORY, tags
from tests.kubernetes.pod import apply, look_up, pods_of, start_pods, web
from tests.kubernetes.product import NAMESPACE, Mesh, cloud_options
from tests.kubernetes.programs import program, programs_folder
from tests.kubernetes.two_clusters import host_volume, set_ready, shop, two_clusters
from tests.kubernetes.waiting import wait_until
from tests.toolkit.agent import SECRET_FILE, resolve
from tests.toolkit.device import bring_up_device
from tests.toolkit.mesh_file import apply as apply_mesh_file
from tests.toolkit.pages import blocks
from tests.toolkit.pings import Pings

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

PAGE = "docs/guides/clusters.md"
MOUNTED_S = 240.0
"""A kubelet updates mounted Secrets about once a minute."""


@pytest.fixture(scope="module")
def clusters(_can_run):
    with two_clusters() as (east, west):
        headings = ("Kubernetes", "Reverse names in Kubernetes")
        added = "".join(blocks("docs/guides/dns.md", heading)[0].text for heading in headings)
        for cluster in (east, west):
            cluster.kubeadm.write_corefile(f"{cluster.kubeadm.corefile()}\n{added}")
        yield east, west


def side(cluster, name, folder, *, kubeconfigs):
    """Return a cluster, and an administrator whose kubectl has a context for each cluster."""
    administrator, merged = Administrator(cluster, folder / name), folder / f"{name}.kubeconfig"
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": name,
        "clusters": [],
        "users": [],
        "contexts": [],
    }
    for context, path in kubeconfigs.items():
        single = yaml.safe_load(path.read_text())
        config["clusters"].append(single["clusters"][0] | {"name": context})
        config["users"].append(single["users"][0] | {"name": context})
        config["contexts"].append({"name": context, "context": {"cluster": context, "user": context}})
    merged.write_text(yaml.safe_dump(config))

    options = cloud_options(cluster)

    def run(text):
        return administrator.run(f"export KUBECONFIG={merged}\n{text}")

    return SimpleNamespace(cluster=cluster, mesh=Mesh(cluster, *options), options=options, run=run)


def start_shop(one):
    apply(one.cluster, *shop())
    (one.web,), (one.db,) = pods_of(one.cluster, "web"), pods_of(one.cluster, "db")


@pytest.fixture(scope="module")
def both(clusters, tmp_path_factory):
    """east runs without a name, and gets one while a policy admits its own pods. Then west joins."""
    kubeconfigs = {"east": clusters[0].control.kubeconfig, "west": clusters[1].control.kubeconfig}
    folder = tmp_path_factory.mktemp("administrators")
    east, west = (
        side(cluster, name, folder, kubeconfigs=kubeconfigs)
        for cluster, name in zip(clusters, kubeconfigs, strict=True)
    )
    east.mesh.install()
    east.mesh.wait()
    start_shop(east)
    (client,) = start_pods(east.cluster, web("client", replicas=1, node="n1"))
    east.cluster.apply(yaml.safe_dump(only_from({"podSelector": {}, "namespaceSelector": {}})))
    wait_until(partial(client.answers, east.db.address), what="a first answer")
    naming, joining = blocks(PAGE, "Join")
    with Pings(client, east.db.address, interval_s=0.05) as pings:
        pings.mark()
        east.run(with_options(naming.text, east.options))
        pings.wait_for_more()
    assert pings.lost_since_mark() == 0
    east.run(with_options(joining.text, west.options).replace("n1.east.example.com", east.cluster.public_address("n1")))
    west.mesh.wait()
    start_shop(west)
    for one in (east, west):
        one.mesh.wait_for_peers(4)
        one.cluster.kubeadm.wait_for_dns()
    return east, west


def only_from(peer):
    spec = {"podSelector": {"matchLabels": {"app": "db"}}, "ingress": [{"from": [peer]}]}
    metadata = {"name": "db", "namespace": "shop"}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}


def wait_until_well(*sides):
    for one in sides:
        for node in one.cluster.nodes:
            wait_until(lambda one=one, node=node: one.mesh.status(node)["ok"], what=f"{node} to be well")


def wait_for_answer(one, name, *sides):
    """Wait until CoreDNS gives the pod web exactly the pods db of these clusters."""
    wanted = {other.db.address for other in sides}
    wait_until(lambda: look_up(one.cluster, one.web, f"{name}.mesh.internal") == wanted, what=f"{name} to be {wanted}")


def test_pods_behind_two_nats_reach_each_other(both):
    east, west = both
    for client, server in ((east.web, west.web), (west.web, east.web)):
        wait_until(partial(client.reaches, server.address), what="an answer from the other cluster")
        assert client.address in client.get(server.address, "/cgi-bin/client")
    wait_until_well(east, west)
    status = west.mesh.run("n1", "status")
    assert "west (this one, 2 nodes), east (2 nodes)" in status and "n2.east" in status
    assert f"{west.db.address} (shop/db) is on n2.west" in west.mesh.run("n1", "why", "shop/web", "shop/db")
    assert "east/shop/web" in west.mesh.run("n2", "flows")


def test_a_selector_admits_another_cluster_only_by_its_name(both):
    east, west = both

    def why():
        return " ".join(east.mesh.run("n1", "why", "west/shop/web", "shop/db", "tcp/8080").split())

    assert not west.web.reaches(east.db.address)
    assert "ingress is denied" in why() and "weavemesh.io/cluster=west" in why()
    (policy,) = blocks(PAGE, "Allow another cluster's pods")
    east.cluster.apply(policy.text)
    wait_until(partial(west.web.reaches, east.db.address), what="the policy to admit west")
    assert "ingress is allowed" in why() and "egress is unknown" in why()
    assert east.web.reaches(east.db.address) and not west.db.reaches(east.db.address)


def test_exported_services_follow_readiness(both):
    east, west = both
    wait_for_answer(west, "db.shop.svc")
    east.run(blocks(PAGE, "Export a Service")[0].text)
    for one in both:
        wait_for_answer(one, "db.shop.svc", east, west)
        wait_for_answer(one, "db.shop.east.svc", east)
    assert "leads to east/shop/db" in west.mesh.run("n1", "why", "shop/web", "db.shop.svc.mesh.internal", "tcp/8080")
    assert "the pod serves tcp/8080" in west.mesh.run("n1", "why", "shop/web", "db.shop.svc.mesh.internal", "tcp/80")
    set_ready(east.cluster, is_ready=False)
    wait_for_answer(west, "db.shop.svc", west)
    set_ready(east.cluster, is_ready=True)
    west.cluster.kubectl("-n", "shop", "label", "service", "db", "weavemesh.io/export-")
    wait_for_answer(west, "db.shop.svc", east)
    west.cluster.kubectl("-n", "shop", "label", "service", "db", "weavemesh.io/export=true")
    wait_for_answer(east, "db.shop.svc", east, west)


@pytest.fixture
def etcd(both, tmp_path):
    """Start the guide's etcd, with the members of each cluster behind its NAT. Yield the guide's etcdctl command."""
    manifest, applying, client = blocks(PAGE, "A database across clusters")
    image = f"image: {REPOSITORY}/etcd:{tags()['etcd']}"
    (tmp_path / "etcd.yaml").write_text(re.sub(r"image: \S+", image, manifest.text))
    for one in both:
        apply(one.cluster, host_volume("wm-one", node="n2"), host_volume("wm-two", node="n2"))
    both[0].run(applying.text.replace("etcd.yaml", str(tmp_path / "etcd.yaml")))
    yield f"{programs_folder()}/bin/{client.text.strip()} --command-timeout=30s --dial-timeout=30s"
    for one in both:
        one.cluster.kubectl("-n", "shop", "delete", "statefulset/etcd", "service/etcd")


def test_etcd_spans_both_clusters_and_takes_writes_while_the_agents_are_replaced(both, etcd, tmp_path):
    east, west = both
    resolv_conf, name = tmp_path / "resolv.conf", "etcd-0.etcd.shop.west.svc.mesh.internal"
    resolv_conf.write_text(west.cluster.kubectl("-n", "shop", "exec", "web", "--", "cat", "/etc/resolv.conf"))

    def run(command):
        return west.web.run("unshare", "-m", "sh", "-c", f"mount --bind {resolv_conf} /etc/resolv.conf && {command}")

    def wait_for_members():
        (member,) = pods_of(west.cluster, "etcd", count=1)
        reverse = ip_address(member.address).reverse_pointer
        for one, query, kind, wanted in (
            (east, name, "A", member.address),
            (east, reverse, "PTR", f"{name}."),
            (west, reverse, "PTR", "etcd-0.etcd.shop.svc.cluster.local."),
        ):
            wait_until(lambda: look_up(one.cluster, one.web, query, kind=kind) == {wanted}, what=wanted)  # noqa: B023
        # This command ignores --discovery-srv.
        health = f"{program('etcdctl')} --endpoints={name}:2379 --command-timeout=30s endpoint health --cluster 2>&1"
        wait_until(lambda: run(health).stdout.count("is healthy") == 3, what="three healthy members")

    def update():
        for one in both:
            one.cluster.kubectl("-n", NAMESPACE, "rollout", "restart", "daemonset/weavemesh")
        for one in both:
            one.mesh.wait_for_rollout()

    wait_for_members()
    # Each write looks up all names again, at a random one of CoreDNS's pods. These writes fill their caches.
    writes = [run(etcd) for _ in range(20)]
    with ThreadPoolExecutor() as pool:
        updated = pool.submit(update)
        while not updated.done():
            writes.append(run(etcd))
        updated.result()
    assert [write.stderr for write in writes if write.returncode] == []
    west.cluster.kubectl("-n", "shop", "delete", "pod", "etcd-0")
    wait_for_members()
    stored = json.loads(run(etcd.replace("put greeting hello", "get greeting -w json")).stdout)
    assert stored["kvs"][0]["version"] >= len(writes) > 20


def test_a_plain_host_resolves_them_and_policies_select_in_both_directions(both):
    east, west = both
    host, laptop = east.cluster.add_host("host9"), east.cluster.add_host("laptop")
    host.write_file(SECRET_FILE, east.mesh.secret)
    host.weavemesh("up", west.cluster.public_address("n1"))
    container, _ = host.add_container("tool")
    bring_up_device(
        laptop,
        "".join(
            line
            for line in host.weavemesh("device", "add", "laptop").stdout.splitlines(True)
            if not line.startswith("DNS")
        ),
    )
    wanted = sorted((east.db.address, west.db.address))
    for place in (host, container):
        wait_until(lambda place=place: sorted(resolve(place, "db.shop.svc")) == wanted, what="both pods")
    server = next(peer["addresses"][0] for peer in host.status()["peers"] if peer["ourselves"])
    query = partial(laptop.run, "dig", "+short", f"@{server}", "db.shop.west.svc.mesh.internal", check=False)
    wait_until(lambda: query().stdout.split() == [west.db.address], what="the device's answer")
    wait_until(partial(laptop.answers, west.db.address, seconds=1), what="the device's packets")

    mesh_file, policy = blocks("docs/guides/network-policy.md", "Between pods and containers")
    assert not container.answers(east.db.address, seconds=1)
    east.cluster.apply(policy.text.replace("name: db,", "name: tool,"))
    wait_until(partial(container.answers, east.db.address, seconds=1), what="the cluster to admit the container")
    assert not laptop.answers(east.db.address, seconds=1)
    assert "only through a gateway" in " ".join(east.mesh.run("n1", "why", "tool", "svc/shop/db").split())
    _, (database, *_) = host.add_container("db")
    wait_until(partial(west.web.answers, database), what="an answer from the plain host")
    host.weavemesh("admin", "create")
    apply_mesh_file(host, mesh_file.text.replace("ports: tcp/5432", ""))
    wait_until(partial(east.web.answers, database), what="the mesh file to admit the pod")
    assert not west.web.answers(database) and not east.db.answers(database)
    host.weavemesh("down", "--leave")


def test_an_api_server_fails_and_an_agent_restarts_without_harm(both):
    east, west = both
    east.cluster.control.stop_api()
    try:
        east.mesh.wait_for_restart("n2", east.mesh.kill_agent("n2"))
        set_ready(west.cluster, is_ready=False)
        wait_for_answer(west, "db.shop.svc", east)
        set_ready(west.cluster, is_ready=True)
        wait_for_answer(west, "db.shop.svc", east, west)
        assert west.web.reaches(east.db.address) and not west.db.reaches(east.db.address)
        wait_until_well(west)
    finally:
        east.cluster.control.start_api()


def test_rotating_the_secret_loses_no_packet(both):
    east, west = both

    def accepted():
        statuses = (one.mesh.status(node) for one in both for node in one.cluster.nodes)
        return {tuple(peer["secrets"]) for status in statuses for peer in status["peers"] if peer["ourselves"]}

    def hurry(step):
        """A change of a pod makes its kubelet update the mounted Secret at once."""
        for one in both:
            one.cluster.kubectl("-n", NAMESPACE, "annotate", "pods", "--all", "--overwrite", f"step={step}")

    add, _, replace, *_ = blocks("docs/guides/secrets.md", "Rotate the secret on Kubernetes")
    with Pings(west.web, east.web.address, interval_s=0.05) as pings:
        pings.mark()
        east.run(add.text + blocks(PAGE, "Rotate the secret")[0].text)
        hurry(1)
        wait_until(lambda: {len(secrets) for secrets in accepted()} == {2}, seconds=MOUNTED_S, what="two secrets")
        ((new, _),) = accepted()
        for one in both:
            one.run(replace.text)
        hurry(2)
        wait_until(lambda: accepted() == {(new,)}, seconds=MOUNTED_S, what="only the new secret")
    assert pings.lost_since_mark() == 0


def test_the_first_cluster_is_deleted(both):
    east, west = both
    with Pings(west.web, west.db.address, interval_s=0.05) as pings:
        pings.mark()
        east.cluster.switch_off()
        wait_for_answer(west, "db.shop.svc", west)
        wait_for_answer(west, "db.shop.east.svc")
        (leaving,) = blocks(PAGE, "Leave")
        removed = west.run(leaving.text.replace("east", "EAST").replace("west", "east").replace("EAST", "west"))
        assert removed.count("is removed") == 2
        west.run(with_options("weavemesh manifest --cluster-name west | kubectl apply -f -", west.options))
        west.mesh.wait_for_rollout()
        wait_until_well(west)
    assert pings.lost_since_mark() == 0
    west.cluster.start_node("n3")
    (new,) = start_pods(west.cluster, web("new", replicas=1, node="n3"))
    wait_until(partial(new.reaches, west.web.address), what="an answer to a pod of a new node")
    assert (
        json.loads(west.mesh.run("n3", "status", "--json", check=False))["ipam"]["ring_id"] == west.mesh.rings()["n1"]
    )
