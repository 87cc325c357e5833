"""Builds Compose projects and hosts for unit tests, in the form that Compose and dockerd describe them."""

from ipaddress import ip_network

import msgspec

from weavemesh.containers.compose.host import Host
from weavemesh.containers.compose.project import Project
from weavemesh.containers.docker.engine_api import ListedContainer

HOST = Host([ip_network("10.32.0.0/12")], "mesh.internal")


def project(name="shop", *, profiles="", **services):
    networks = {key: {"name": f"{name}_{key}"} for key in ("default", "front", "back", "fixed", "lan")}
    networks["back"]["internal"] = True
    networks["fixed"]["ipam"] = {"config": [{"subnet": "192.168.77.0/24"}]}
    networks["lan"]["driver"] = "macvlan"
    networks |= {"edge": {"name": "proxy", "external": True}, "all": {"name": "weavemesh", "external": True}}
    networks["named"] = {"name": "mail"}
    volumes = {"nfs": {"driver_opts": {"type": "nfs"}}, "bound": {"driver_opts": {"o": "bind", "device": "/srv/media"}}}
    files = {"secrets": {"key": {"file": "/srv/certs/key"}}, "configs": {"inline": {"content": "a\ndb.mail\n"}}}
    volumes["data"] = {"name": f"{name}_data"}
    volumes["external"] = {"name": "archive", "external": True}
    described = {"name": name, "services": services, "networks": networks, "volumes": volumes, **files}
    return msgspec.convert(described | {"x-weavemesh-profiles": profiles}, Project)


def mounts(*sources, **options):
    kinds = {source: "bind" if source.startswith("/") else "volume" for source in sources}
    return {"volumes": [{"type": kind, "source": source, **options} for source, kind in kinds.items()]}


def on(*keys, **settings):
    return {"networks": dict.fromkeys(keys), **settings}


def with_container(name, *, network):
    listed = {"Id": "1", "Names": [f"/{name}"], "NetworkSettings": {"Networks": {network: {}}}}
    return HOST._replace(containers=[msgspec.convert(listed, ListedContainer)])
