"""When db goes to another host, the data that it has stored here gets a warning, and nothing else does."""

import msgspec
import pytest

from tests.toolkit.compose_projects import HOST, mounts, project
from weavemesh.containers.compose.causes import warnings
from weavemesh.containers.compose.disk import Content
from weavemesh.containers.compose.leftovers import leftovers
from weavemesh.containers.compose.placement import Placement
from weavemesh.containers.docker.engine_api import ListedContainer

ANONYMOUS = "a" * 64
FULL = HOST._replace(
    contents=dict.fromkeys(["shop_data", "archive", "/srv/db", "/srv/media", "nfs", ANONYMOUS], Content.DATA)
)


def container(name, *, project_name="shop", volume=""):
    labels = {"com.docker.compose.project": project_name, "com.docker.compose.service": "db"}
    listed = {"Id": "1", "Names": [f"/{name}"], "Labels": labels, "Mounts": [{"Name": volume, "Destination": "/data"}]}
    return msgspec.convert(listed, ListedContainer)


def warned(db, *, web=None, host=FULL, named=("web",), earlier=(), other_hosts=None):
    placement = Placement(project(web=web or {}, db=db), named, other_hosts or {})
    return {warning.code: warning.sentence for warning in warnings(leftovers(placement, host, earlier=earlier))}


@pytest.mark.parametrize("earlier", [(), ("web", "db"), ("web",)])
@pytest.mark.parametrize(
    ("db", "place"),
    [
        (mounts("data"), "the volume shop_data"),
        (mounts("data") | {"profiles": ["debug"]}, "the volume shop_data"),
        (mounts("external", read_only=True), "the volume archive"),
        (mounts("/srv/db"), "/srv/db"),
        (mounts("bound"), "/srv/media"),
    ],
)
def test_data_is_named_on_every_run_without_a_container(db, place, earlier):
    assert f"on another: {place}; move it" in warned(db, earlier=earlier)["data-left"]
    assert warned(db, named=("web", "db")) == {}


@pytest.mark.parametrize("content", [None, Content.NOTHING, Content.PROVIDED, Content.REMOTE])
def test_storage_without_data_raises_no_alarm(content):
    contents = dict.fromkeys(["shop_data", "/srv/db"], content) if content else {}
    assert warned(mounts("data", "/srv/db"), host=HOST._replace(contents=contents)) == {}


@pytest.mark.parametrize(
    "db", [mounts("nfs"), mounts("/srv/db", read_only=True), mounts("/srv/db", target="/docker-entrypoint-initdb.d")]
)
def test_files_that_the_service_does_not_keep_here_raise_no_alarm(db):
    assert warned(db) == {}


def test_a_container_reveals_its_anonymous_volume_and_the_data_comes_first():
    containers = [container("shop-db-1", volume=ANONYMOUS), container("shop-db-2"), container("x", project_name="x")]
    said = warned({}, host=FULL._replace(containers=containers))
    assert list(said) == ["data-left", "container-left"]
    assert f"the volume {ANONYMOUS};" in said["data-left"]
    assert "`docker stop shop-db-1 shop-db-2 && docker rm shop-db-1 shop-db-2`" in said["container-left"]


def test_an_unattached_volume_is_named_only_if_it_can_be_that_of_the_service():
    host = FULL._replace(unattached_volumes=[ANONYMOUS, "b" * 64], image_volumes={"redis": ["/data"], "nginx": []})
    assert f"uses: {ANONYMOUS};" in warned({"image": "redis"}, host=host)["data-unattached"]
    assert "data-unattached" in warned({"image": "nginx"} | mounts("", target="/data"), host=host)
    assert warned({"image": "nginx"}, host=host) == {}
    assert warned({"image": "absent"} | mounts("", target="/data"), host=host) == {}
    assert warned({"image": "redis"} | mounts("/srv/empty", target="/data"), host=host) == {}


def test_a_volume_that_a_local_service_writes_is_named_only_when_the_other_leaves():
    assert "data-left" in warned(mounts("data"), web=mounts("data"), earlier=("web", "db"))
    assert warned(mounts("data"), web=mounts("data"), earlier=("web",)) == {}
    assert "data-left" in warned(mounts("data"), web=mounts("data", read_only=True), earlier=("web",))


def test_a_service_runs_twice_only_if_it_starts_here_and_has_its_own_data():
    def twice(db):
        return warned(db, named=(), other_hosts={"db": ["host2"]})

    assert twice(mounts("data"))["runs-twice"].startswith("db also runs on host2,")
    assert twice({}) == {}
    assert twice(mounts("data") | {"profiles": ["debug"]}) == {}
    assert twice(mounts("data") | {"labels": {"weavemesh.io/replicated": "true"}}) == {}
