"""Whatever breaks when web and db run on different hosts gets one note, and nothing else gets any."""

from ipaddress import ip_network

import pytest

from tests.toolkit.compose_projects import HOST, mounts, on, project, with_container
from weavemesh.base.errors import UserError
from weavemesh.containers.compose.causes import refuse_grave, warnings
from weavemesh.containers.compose.disk import Content
from weavemesh.containers.compose.notes import notes, unprotected
from weavemesh.containers.compose.placement import Placement
from weavemesh.containers.compose.project import Project

FIXED = {"networks": {"fixed": {"ipv4_address": "192.168.77.5"}}}
PUBLISHED = {"ports": [{"published": "5432"}]}


def warned(described, *here, host=HOST, other_hosts=None):
    return warnings(notes(Placement(described, here, other_hosts or {}), host))


def noted(web, db, *here, host=HOST, profiles=""):
    described = project(profiles=profiles, web=on("default") | web, db=on("default") | db)
    return [warning.sentence for warning in warned(described, *here, host=host)]


@pytest.mark.parametrize(
    ("web", "db", "words"),
    [
        (mounts("/srv/media"), mounts("/srv/media"), "web cannot share /srv/media with db"),
        (mounts("/srv/media", read_only=True), mounts("/srv"), "share /srv/media with"),
        (mounts("/run/mysqld"), mounts("/run/mysqld"), "share /run/mysqld with"),
        (mounts("a", "b"), mounts("a", "b", read_only=True), "the volume a and the volume b"),
        (mounts("bound"), mounts("/srv/media"), "share /srv/media with"),
        ({"secrets": [{"source": "key"}]}, mounts("/srv/certs"), "share /srv/certs/key with"),
        (mounts("/var/run/docker.sock"), mounts("/var/run/docker.sock"), "Docker shows web"),
        ({"use_api_socket": True}, {}, "Docker shows web"),
        ({"dns": ["192.168.77.5"]}, FIXED, "db at a fixed address, as in 192.168.77.5 in `dns` of web"),
        ({"environment": {"URL": "sql://me:hunter2@192.168.77.5:1"}}, FIXED, "in URL of web"),
        ({"extra_hosts": ["sql=192.168.77.5"]}, FIXED, "in `extra_hosts` of web"),
        (on("fixed"), FIXED, "db at a fixed address"),
        ({"command": ["--db=db.mail"]}, on("named"), "db.mail in `command` of web"),
        ({"configs": [{"source": "inline"}]}, on("named"), "db.mail in the config inline"),
        ({"environment": {"DB": "host.docker.internal:5432"}}, PUBLISHED, "publishes port 5432 of db"),
        (
            {"environment": {"HOST": "me", "PORT": "5432"}, "extra_hosts": ["me=host-gateway"]},
            PUBLISHED,
            "correct HOST of",
        ),
        ({"mounted_files": {"nginx.conf": "resolver 127.0.0.11;"}}, {}, "write 169.254.1.1"),
        ({"logging": {"options": {"fluentd-address": "localhost:5432"}}}, PUBLISHED, "`logging` of web"),
        ({"ipc": "host"}, {"ipc": "host"}, "`ipc: host`"),
        ({}, {"pid": "service:web"}, "db cannot use a namespace"),
        ({"pid": "container:sql"}, {"container_name": "sql"}, "the container sql"),
        ({"external_links": ["shop-db-1:sql"]}, {}, "the container shop-db-1"),
        ({"image": "shop-db:latest"}, {"build": {}}, "docker compose build db"),
        ({"depends_on": {"db": {"condition": "service_completed_successfully"}}}, {}, "for db to finish"),
        ({"depends_on": {"db": {}}}, {"provider": {"type": "sql"}}, "no variables"),
        (on("edge"), {}, "each host has its own network proxy"),
    ],
)
def test_what_assumes_one_host_is_named_only_across_hosts(web, db, words):
    (note,) = noted(web, db, "web")
    assert words in note and "hunter2" not in note
    assert noted(web, db, "web", "db") == []


@pytest.mark.parametrize(
    ("web", "db"),
    [
        (mounts("/srv/config", read_only=True), mounts("/srv/config", read_only=True)),
        (mounts("/etc/localtime", "/srv/app.conf", "nfs", ""), mounts("/etc/localtime", "/srv/app.conf", "nfs", "")),
        (mounts("/srv/cert.pem", "/srv/tls.key"), mounts("/srv/cert.pem", "/srv/tls.key")),
        (mounts("/", read_only=True), mounts("/srv/db")),
        (mounts("/srv/db2"), mounts("/srv/db")),
        (mounts("data", volume={"subpath": "a"}), mounts("data", volume={"subpath": "b"})),
        ({"environment": {"A": "192.168.77.50", "B": "db.shop_fixed", "C": None}}, FIXED),
        ({"environment": {"A": "db.mail.example.com", "B": "my-db.mail"}}, on("named")),
        ({"environment": {"A": "localhost:5432", "B": "0.0.0.0/0", "C": "10.0.0.0/8,172.16.0.0/12"}}, PUBLISHED),
        (on("lan", dns=["192.168.1.5"]), {"networks": {"lan": {"ipv4_address": "192.168.1.5"}}}),
        (on("all"), {"networks": {"all": {"ipv4_address": "10.32.0.5"}}}),
        ({"network_mode": "none"}, {}),
    ],
)
def test_what_works_across_hosts_gets_no_note(web, db):
    assert noted(web, db, "web") == []


def test_of_a_range_of_ports_only_those_in_the_settings_are_searched_for(monkeypatch):
    patterns, mentions = [], Project.mentions

    def recording(self, service, pattern):
        patterns.append(pattern)
        return mentions(self, service, pattern)

    monkeypatch.setattr(Project, "mentions", recording)
    db = {"ports": [{"published": str(port)} for port in range(5000, 6000)]}
    (note,) = noted({"environment": {"DB": "host.docker.internal:5432"}}, db, "web")
    assert "publishes port 5432 of db" in note and len(patterns) < 100


@pytest.mark.parametrize(
    ("web", "words"),
    [
        ({"pre_start": [{"command": "migrate"}]}, "`pre_start` containers of web"),
        ({"environment": {"TRUSTED_PROXIES": "172.16.0.0/12"}}, "subnet in TRUSTED_PROXIES of web"),
        ({"command": ["--allow", "192.168.77.0/24"]}, "subnet in `command` of web"),
        ({"cap_add": ["NET_ADMIN"]}, "default route of web"),
        ({"networks": {"default": {"interface_name": "eth0"}}}, "its `interface_name`"),
        ({"environment": {"IPV4_NETWORK": "192.168.77"}}, "subnet in IPV4_NETWORK"),
        (on("edge", "all", labels={"traefik.enable": "true"}), "Traefik may now choose"),
        ({"container_name": "example.com"}, "example.com to this project"),
        ({"network_mode": "host"}, "web has `network_mode`"),
        ({"network_mode": "bridge"}, "web has `network_mode`"),
        ({"network_mode": "container:vpn"}, "web has `network_mode`"),
        ({"profiles": ["debug"]}, "--profile debug"),
    ],
)
def test_what_changes_on_one_host_is_named_there_too(web, words):
    (note,) = noted(web, {}, "web", "db")
    assert words in note


def test_a_subnet_inside_the_mesh_is_named():
    (note,) = noted(FIXED, {}, "web", "db", host=HOST._replace(subnets=[ip_network("192.168.0.0/16")]))
    assert "overlaps the subnet 192.168.77.0/24" in note


def test_a_volume_of_many_services_is_named_once():
    described = project(**dict.fromkeys("abcd", on("default") | mounts("media")))
    (warning,) = warned(described, "a", "b")
    assert warning.sentence.startswith("2 services (a and b) cannot share the volume media with c and d,")


def test_a_cause_gets_one_short_sentence_and_keeps_every_case():
    workers = {f"worker{number:02}": on("default", depends_on={"db": {}}) for number in range(46)}
    (warning,) = warned(project(db=on("default"), **workers), *workers)
    assert warning.sentence.startswith("46 services (worker00, worker01, worker02 and 43 more) start without")
    assert warning.services == list(workers)
    assert len(warning.details) == 46
    assert warning.details[-1] == "worker45 starts without waiting for db, so it must retry its connections"


def test_the_gravest_cause_comes_first():
    web = on("default", depends_on={"db": {}}, cap_add=["NET_ADMIN"], image="shop-db") | mounts("data")
    described = project(web=web, db=on("default", build={}) | mounts("data"))
    codes = [warning.code for warning in warned(described, "web")]
    assert codes == ["storage-shared", "image-elsewhere", "no-waiting", "default-route"]


@pytest.mark.parametrize("profiles", ["full", "other, full", "*"])
def test_an_enabled_profile_is_not_asked_for(profiles):
    assert noted({"profiles": ["debug", "full"]}, {}, "web", profiles=profiles) == []


@pytest.mark.parametrize("off", [{"profiles": ["debug"]}, {"scale": 0}, {"deploy": {"replicas": 0}}])
def test_a_service_that_does_not_start_causes_no_note(off):
    web = mounts("data", "/run/docker.sock") | {"depends_on": {"db": {"required": False}}, "dns": ["127.0.0.11"]}
    db = mounts("data") | {"cap_add": ["NET_ADMIN"], "container_name": "example.com"} | off
    assert noted(web, db, "web") == []
    assert noted(web, db) == []
    assert list(Placement(project(web=web, db=db), []).here) == ["web"]


def test_a_profile_that_only_another_host_enables_counts():
    described = project(web=on("default") | mounts("data"), db=on("default", profiles=["data"]) | mounts("data"))
    (warning,) = warned(described, "web", other_hosts={"db": ["host2"]})
    assert warning.code == "storage-shared"
    (note,) = noted({"depends_on": {"db": {"required": True}}}, {"profiles": ["data"]}, "web")
    assert "without waiting for db" in note


@pytest.mark.parametrize("name", ["basket.api", "laravel.test", "orders.db", "sql.corp.example"])
def test_a_dot_in_a_name_is_harmless_without_a_public_domain(name):
    assert warned(project(web=on("default", container_name=name))) == []


@pytest.mark.parametrize("content", [Content.PROVIDED, Content.REMOTE])
def test_a_directory_that_each_host_has_needs_no_network_storage(content):
    host = HOST._replace(contents={"/srv/certs": content})
    assert noted(mounts("/srv/certs"), mounts("/srv/certs"), "web", host=host) == []


def test_a_proxy_of_another_project_loses_only_the_services_of_other_hosts():
    host = with_container("traefik", network="proxy")
    assert noted(on("edge"), {}, "web", host=host) == []
    (note,) = noted(on("edge"), {}, "db", host=host)
    assert "web cannot reach traefik" in note


def test_an_old_docker_may_hide_other_services_from_an_internal_one():
    old = HOST._replace(docker_version="20.10.24+dfsg1")
    for here in (["db"], ["db", "web"]):
        (note,) = noted(on("front", "back"), on("back"), *here, host=old)
        assert "Docker 20.10.24+dfsg1 might not forward DNS queries" in note and "so db might not" in note
    assert noted(on("front", "back"), on("back"), "web", host=old) == []
    assert noted(on("back"), on("back"), "db", "web", host=old) == []
    assert noted({}, on("back") | mounts("/srv/resolv.conf", target="/etc/resolv.conf"), "db", host=old) == []
    assert noted({}, on("back"), "db", host=HOST._replace(docker_version="26.1.5+dfsg1")) == []


def refuse(described, *here, host=HOST):
    refuse_grave(list(notes(Placement(described, here), host)))


def test_storage_that_would_be_divided_is_refused_unless_that_is_intended():
    db = on("default") | mounts("data")
    with pytest.raises(UserError, match=r"cannot share the volume shop_data with db.*replicated=true"):
        refuse(project(web=db, db=db), "web")
    for here in ("web", "db"):
        refuse(project(web=db | {"labels": {"weavemesh.io/replicated": "true"}}, db=db), here)


def test_a_missing_external_network_is_refused_only_on_the_host_that_needs_it():
    described, host = project(web=on("edge"), db=on("default")), HOST._replace(missing_networks={"proxy"})
    with pytest.raises(UserError, match="`docker network create proxy`"):
        refuse(described, "web", host=host)
    refuse(described, "db", host=host)
    assert host.confines(described, described.services["web"])


def test_the_policies_name_or_refuse_what_they_cannot_select():
    modes = {"a": "host", "b": "service:a", "c": "service:web", "d": "none"}
    described = project(web=on("default"), **{name: {"network_mode": mode} for name, mode in modes.items()})
    refuse_grave(cases := list(unprotected(described)))
    assert [warning.services for warning in warnings(cases)] == [["a", "b"]]
    with pytest.raises(UserError, match="`pre_start` containers of web"):
        refuse_grave(list(unprotected(project(web=on("default", pre_start=[{"command": "migrate"}])))))
