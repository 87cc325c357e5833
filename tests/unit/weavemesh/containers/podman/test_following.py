"""The description of a Podman container follows what Podman reports, and stays closed until that is complete."""

import asyncio
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from tests.toolkit.waiting import let_tasks_run, until
from tests.unit.weavemesh.containers.cni.fakes import call
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.containers.cni.engine_labels import DESCRIBE
from weavemesh.containers.cni.request import decode
from weavemesh.containers.podman.queries import QueryFailed
from weavemesh.mesh.directory.model import PROJECT_LABEL

WEB, OTHER, POD = "ab" * 32, "cd" * 32, "ef" * 32


class Podman:
    """Answers the agent's queries from `containers`, which has the output of `inspect` by ID."""

    def __init__(self):
        self.containers, self.events, self.asked = {}, asyncio.Queue(), []
        self.may_list, self.failure = asyncio.Event(), None
        self.may_list.set()

    def put(self, key=WEB, *, name="web", status="running", health="", labels=None, networks=None, **more):
        self.containers[key] = {
            "Id": key,
            "Name": name,
            "State": {"Status": status, "Pid": int(status != "exited"), "Health": {"Status": health}},
            "Config": {"Labels": labels},
            "NetworkSettings": {"Networks": networks or {"weavemesh": {"Aliases": ["www"]}}},
            **more,
        }

    def announce(self, status, key=WEB, **more):
        self.events.put_nowait({"Status": status, "ID": key, **more})

    async def __call__(self, query, *ids):
        self.asked.append(query)
        if self.failure:
            raise QueryFailed(self.failure)
        while query == "events":
            yield json.dumps(await self.events.get()).encode()
        if query == "list":
            await self.may_list.wait()
        answers = {
            "list": list(map(_listed, self.containers.values())),
            "inspect": [self.containers[key] for key in ids if key in self.containers],
            "pods": [{"Id": POD, "Labels": {"pod": "shop"}}],
            "storage": "/none",
        }
        yield json.dumps(answers[query]).encode()


@pytest.fixture
def podman(monkeypatch):
    monkeypatch.setattr("weavemesh.containers.podman.queries.lines", podman := Podman())
    monkeypatch.setattr("weavemesh.containers.podman.publisher.shutil", SimpleNamespace(which=str))
    return podman


def _listed(container):
    state = container["State"]
    return {
        "Id": container["Id"],
        "Names": [container["Name"]],
        "State": state["Status"],
        "Status": f"Up 1 second ({state['Health']['Status']})",
        "Pid": state["Pid"],
        "Pod": container.get("Pod", ""),
        "Labels": container["Config"]["Labels"],
        "Networks": list(container["NetworkSettings"]["Networks"]),
    }


@asynccontextmanager
async def started(path):
    """Yield an agent to which the plugin has reported the start of WEB."""
    async with running_agent(path) as agent:
        agent.start(agent.services["PodmanPublisher"])
        cni, addresses = agent.services["CniService"], agent.services["PodService"].addresses
        variables = {"CNI_CONTAINERID": WEB, "CNI_ARGS": "K8S_POD_NAME=web"}
        request = decode(call("ADD", **variables))
        await cni._plugin._allocate(request)
        agent.answer = await cni.perform(call(DESCRIBE, b"", **variables))
        agent.entry = lambda: addresses.entry_of(request.ident)
        yield agent


@pytest.mark.parametrize(
    ("event", "change", "holds"),
    [
        ("pause", {"status": "paused"}, lambda entry: not entry.description.is_ready),
        ("health_status", {"health": "unhealthy"}, lambda entry: not entry.description.is_ready),
        ("died", {"status": "stopping"}, lambda entry: not entry.description.is_ready),
        ("rename", {"name": "shop"}, lambda entry: entry.name == "shop"),
        ("connect", {"networks": {"weavemesh": {}, "back": {}}}, lambda entry: entry.description.unfiltered),
    ],
)
async def test_a_change_reaches_the_description(tmp_path, podman, event, change, holds):
    podman.put(health="healthy", labels={"app": "web"})
    async with started(tmp_path) as agent:
        await until(lambda: agent.entry().is_described)
        assert (agent.answer.status, agent.entry().labels) == (0, {"app": "web"}) and not holds(agent.entry())
        podman.put(**change)
        podman.announce(event, health_status=change.get("health", ""))
        await until(lambda: holds(agent.entry()))


async def test_the_plugin_is_told_to_describe_a_container_that_podman_does_not_list(tmp_path, podman):
    async with started(tmp_path) as agent:
        assert "inspect" in podman.asked and agent.answer.status == 1 and not agent.entry().is_described


async def test_a_container_of_a_project_waits_for_the_projects_stopped_containers(tmp_path, podman):
    podman.put(labels={PROJECT_LABEL: "shop"})
    database = {"weavemesh": {"Aliases": ["db"]}}
    podman.put(OTHER, name="shop_db_1", status="exited", labels={PROJECT_LABEL: "shop"}, networks=database)
    podman.may_list.clear()
    async with started(tmp_path) as agent:
        await let_tasks_run()
        assert not agent.entry().is_described
        podman.may_list.set()
        await until(lambda: agent.entry().is_described)
        assert "db" in agent.services["PodmanPublisher"]._directory.projects("podman")["shop"]


async def test_a_pod_gets_a_new_containers_labels_from_the_event_alone(tmp_path, podman):
    podman.put(name="infra", Pod=POD, IsInfra=True)
    async with started(tmp_path) as agent:
        containers = agent.services["PodmanPublisher"]._containers
        # A list can describe the pod before the plugin reports it, and the report asks for another list.
        await until(lambda: agent.entry().is_described and not containers.incomplete)
        assert (agent.entry().name, agent.entry().labels) == ("web", {"pod": "shop"})
        podman.may_list.clear()
        podman.announce("create", OTHER, PodID=POD, Attributes={"app": "cart"})
        await until(lambda: agent.entry().labels == {"pod": "shop", "app": "cart"})
        podman.announce("remove", OTHER)
        await until(lambda: agent.entry().labels == {"pod": "shop"})


async def test_a_failing_podman_is_reported_and_changes_nothing(tmp_path, podman):
    podman.put()
    async with started(tmp_path) as agent:
        publisher = agent.services["PodmanPublisher"]
        await until(lambda: agent.entry().is_described and "events" in podman.asked)
        before, podman.failure = agent.entry(), "database is locked"
        podman.announce("pause")
        await until(lambda: not publisher.follows(WEB))
        (condition,) = await publisher.problems()
        assert "database is locked" in condition.describe([]).sentence and agent.entry() == before
        podman.failure = None
        await until(lambda: publisher.follows(WEB))
        assert not await publisher.problems()


async def test_a_sidecars_labels_count_until_it_is_removed(tmp_path, podman):
    podman.put(labels={"app": "web"})
    async with started(tmp_path) as agent:
        await until(lambda: agent.entry().is_described)
        sharing = {"HostConfig": {"NetworkMode": f"container:{WEB}"}, "NetworkSettings": {"Networks": {}}}
        podman.put(OTHER, name="side", labels={"role": "secret"}, **sharing)
        podman.announce("start", OTHER, Attributes={"role": "secret"})
        await until(lambda: agent.entry().labels == {"app": "web", "role": "secret"})
        del podman.containers[OTHER]
        podman.announce("remove", OTHER)
        await until(lambda: agent.entry().labels == {"app": "web"})


async def test_only_a_running_container_without_an_interface_is_reported(tmp_path, podman):
    podman.put()
    podman.put(OTHER, name="lost")
    podman.put(POD, name="ended", status="exited")
    async with started(tmp_path) as agent:
        publisher = agent.services["PodmanPublisher"]
        await until(publisher._disconnected.conditions)
        (condition,) = await publisher.problems()
        assert condition.describe([*condition.durations_s]).remedy == "run `podman network reload lost`"


async def test_a_container_is_not_missed_in_a_list_that_is_older_than_itself(tmp_path, podman):
    async with started(tmp_path) as agent:
        publisher = agent.services["PodmanPublisher"]
        await until(lambda: publisher._containers.is_current)
        podman.may_list.clear()
        variables = {"CNI_CONTAINERID": OTHER, "CNI_ARGS": "K8S_POD_NAME=new"}
        await agent.services["CniService"]._plugin._allocate(decode(call("ADD", **variables)))
        inspected = json.dumps([{"Id": OTHER, "Config": {}}]).encode()
        await agent.services["CniService"].perform(call(DESCRIBE, inspected, **variables))
        assert not [*publisher.status_lines()]
        podman.may_list.set()

        def notes_after_listing():
            publisher._containers.refresh()
            return [note for _, note in publisher.status_lines()]

        await until(notes_after_listing)
        assert "does not list new, so its names" in notes_after_listing()[0]
