"""Whatever breaks when web and db run on different hosts gets one note, and nothing else gets any."""

from ipaddress import ip_network

import pytest

from tests.toolkit.compose_projects import HOST, on, project, with_container
from weavemesh.containers.compose.notes import notes

FIXED = {"networks": {"fixed": {"ipv4_address": "192.168.77.5"}}}
PUBLISHED = {"ports": [{"published": "5432"}]}


def mounts(*sources, **options):
    kinds = {source: "bind" if source.startswith("/") else "volume" for source in sources}
    return {"volumes": [{"type": kind, "source": source, **options} for source, kind in kinds.items()]}


def noted(web, db, *here, host=HOST):
    return list(notes(project(web=on("default") | web, db=on("default") | db), here, host))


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
        ({"dns": ["192.168.77.5"]}, FIXED, "192.168.77.5 in `dns` of web leads to db"),
        ({"environment": {"URL": "sql://me:hunter2@192.168.77.5:1"}}, FIXED, "in URL of web"),
        ({"extra_hosts": ["sql=192.168.77.5"]}, FIXED, "in `extra_hosts` of web"),
        (on("fixed"), FIXED, "db at a fixed address"),
        ({"command": ["--db=db.mail"]}, on("named"), "db.mail in `command` of web"),
        ({"configs": [{"source": "inline"}]}, on("named"), "db.mail in the config inline"),
        ({"environment": {"DB": "host.docker.internal:5432"}}, PUBLISHED, "db publishes port 5432"),
        (
            {"environment": {"HOST": "me", "PORT": "5432"}, "extra_hosts": ["me=host-gateway"]},
            PUBLISHED,
            "correct HOST of",
        ),
        ({"mounted_files": {"nginx.conf": "resolver 127.0.0.11;"}}, {}, "write 169.254.1.1"),
        ({"logging": {"options": {"fluentd-address": "localhost:5432"}}}, PUBLISHED, "`logging` of web"),
        ({"network_mode": "host"}, {}, "web has `network_mode`"),
        ({"ipc": "host"}, {"ipc": "host"}, "`ipc: host`"),
        ({}, {"pid": "service:web"}, "db cannot use a namespace"),
        ({"network_mode": "container:sql"}, {"container_name": "sql"}, "the container sql"),
        ({"external_links": ["shop-db-1:sql"]}, {}, "the container shop-db-1"),
        ({"image": "shop-db:latest"}, {"build": {}}, "docker compose build db"),
        ({"depends_on": {"db": {"condition": "service_completed_successfully"}}}, {}, "for db to finish"),
        ({"depends_on": {"db": {}}}, {"provider": {"type": "sql"}}, "no variables"),
        ({"profiles": ["debug"]}, {}, "--profile debug"),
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
        ({"hostname": "example.com"}, "example.com leads to this project"),
    ],
)
def test_what_changes_on_one_host_is_named_there_too(web, words):
    (note,) = noted(web, {}, "web", "db")
    assert words in note


def test_a_subnet_inside_the_mesh_is_named():
    (note,) = noted(FIXED, {}, "web", "db", host=HOST._replace(subnets=[ip_network("192.168.0.0/16")]))
    assert "192.168.77.0/24 overlaps" in note


def test_a_volume_of_many_services_is_named_once():
    described = project(**dict.fromkeys("abcd", on("default") | mounts("media")))
    (note,) = notes(described, ["a", "b"], HOST)
    assert note.startswith("a and b cannot share the volume media with c and d,")


def test_a_proxy_of_another_project_loses_only_the_services_of_other_hosts():
    host = with_container("traefik", network="proxy")
    assert noted(on("edge"), {}, "web", host=host) == []
    (note,) = noted(on("edge"), {}, "db", host=host)
    assert "web cannot reach traefik" in note
