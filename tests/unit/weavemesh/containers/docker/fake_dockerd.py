"""A dockerd in memory, in place of the Engine API's socket."""

import asyncio
import os
from ipaddress import IPv4Address

from weavemesh.containers.docker import engine_api, network, restarts
from weavemesh.containers.docker.engine_api import NETWORK, EngineError
from weavemesh.containers.pods.model import alias_of, host_ifname
from weavemesh.linux.netlink.veths import Veth


def container_id(name):
    return name.encode().hex().ljust(64, "0")


def container_veths(netns, *, ident=None, label=""):
    """Return the bridge port of a container, and its mesh interface if it has an `ident`."""
    ends = {f"veth{netns}": Veth(index=netns, peer_index=1, peer_netns=netns, bridge=99)}
    if ident is not None:
        alias = alias_of(ident, label, IPv4Address("10.32.0.2"), "02:00:00:00:00:01")
        ends[host_ifname(ident)] = Veth(index=100 + netns, peer_index=2, peer_netns=netns, bridge=0, alias=alias)
    return ends


class FakeDockerd:
    def __init__(self, monkeypatch):
        self.containers = {}
        self.networks = {}
        self.changes = []
        """Each request that is not a GET, as "METHOD /path container", with names in place of the containers' IDs."""
        self.contents = []
        self.refused = set()
        """The changes that fail."""
        self._subscribers = []
        for module in (engine_api, network, restarts):
            monkeypatch.setattr(module, "ask", self._ask)
        monkeypatch.setattr(engine_api, "events", self._events)

    def add_container(self, name, *, is_running=True, mode="bridge", networks=None, error="", restart="", labels=None):
        self.containers[container_id(name)] = {
            "Id": container_id(name),
            "Name": f"/{name}",
            "State": {"Pid": os.getpid() if is_running else 0, "Error": error},
            "HostConfig": {"NetworkMode": mode, "RestartPolicy": {"Name": restart}},
            "NetworkSettings": {"Networks": networks},
            "Config": {"Labels": labels},
        }

    def add_network(self, name, *subnets, driver=NETWORK, members=None, options=None):
        """`members` maps the names of the running containers to their addresses."""
        self.networks[f"id-{name}"] = {
            "Id": f"id-{name}",
            "Name": name,
            "Driver": driver,
            "IPAM": {"Config": [{"Subnet": subnet} for subnet in subnets]},
            "Options": options,
            "Containers": {
                container_id(member): {"Name": member, "IPv4Address": f"{address}/24"}
                for member, address in (members or {}).items()
            },
        }

    def announce(self, action, name):
        for queue in self._subscribers:
            queue.put_nowait(engine_api.Event(engine_api._Actor(container_id(name)), action))

    def hang_up(self):
        for queue in self._subscribers:
            queue.put_nowait(None)

    async def _events(self, _kind, *actions):
        queue = asyncio.Queue()
        self._subscribers.append(queue)
        yield None
        while event := await queue.get():
            if event.action in actions:
                yield event

    async def _ask(self, method, path, content=None):
        if method == "GET":
            return self._get(path)
        change = f"{method} {path} {(content or {}).get('Container', '')}".strip()
        for full_id, container in self.containers.items():
            change = change.replace(full_id, container["Name"][1:])
        self.changes.append(change)
        self.contents.append(content)
        if change in self.refused:
            raise EngineError("refused")
        return {"Id": "id-new"}

    def _get(self, path):
        kind, _, rest = path[1:].partition("/")
        if kind == "networks" and not rest:
            return [{**listed, "Containers": None} for listed in self.networks.values()]
        if kind == "networks":
            return self.networks.get(rest) or self.networks.get(f"id-{rest}")
        if kind in ("info", "version"):
            return {}
        if rest.startswith("json"):
            listed = map(_listed, self.containers.values())
            return [container for container in listed if container["State"] == "running" or rest.endswith("all=1")]
        return self.containers.get(rest.removesuffix("/json"))


def _listed(container):
    state = "running" if container["State"]["Pid"] else "exited"
    return {**container, "Names": [container["Name"]], "State": state, "Labels": container["Config"]["Labels"]}
