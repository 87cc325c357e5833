"""Which changes `weavemesh set` refuses, and what it says about the others."""

import pytest

from weavemesh.base.errors import UserError
from weavemesh.config.option_change import OptionChange
from weavemesh.config.options import Options
from weavemesh.config.resolution import Sources, resolve
from weavemesh.config.start_checks import Obstacle


def obstacles(names):
    return [Obstacle(name, "wrong", UserError(name, remedy="")) for name in names.split()]


@pytest.mark.parametrize(
    ("changed", "before", "after", "blocking"),
    [
        pytest.param("mtu", "", "", "", id="a right value"),
        pytest.param("mtu", "mtu", "mtu", "mtu", id="still wrong"),
        pytest.param("mtu", "", "route", "route", id="makes another one wrong"),
        pytest.param("mtu", "port", "port", "port", id="would not take effect"),
        pytest.param("mtu", "secret_file", "secret_file", "", id="a file is still missing"),
        pytest.param("port", "port lease", "lease", "", id="one of two repairs"),
        pytest.param("port", "port", "route", "", id="a repair uncovers another"),
        pytest.param("port mtu", "port lease", "lease", "", id="a repair and a right value"),
        pytest.param("mtu", "", "secret_file", "secret_file", id="makes a file necessary"),
        pytest.param("port mtu", "port", "route", "route", id="a repair and a new obstacle"),
    ],
)
def test_when_set_refuses_a_change(changed, before, after, blocking):
    found = OptionChange(Options(), unset=changed.split()).blocking_obstacles(
        before=obstacles(before), after=obstacles(after), wrong_values=obstacles(after.replace("secret_file", ""))
    )
    assert [obstacle.option for obstacle in found] == blocking.split()


def test_set_says_what_it_has_replaced_and_what_stays_without_showing_a_password():
    change = OptionChange(Options(mtu="1400", lease="2h", proxy="none"), unset=["admin"])
    file = {"WEAVEMESH_MTU": "1300", "WEAVEMESH_LEASE": "2h", "WEAVEMESH_PROXY": "me:hidden@proxy:1"}
    assert change.summary(file_before=file, file_name="options") == [
        "stored --proxy in options, instead of me:…@proxy:1",
        "stored --lease in options",
        "stored --mtu in options, instead of 1300",
        "removed --admin",
    ]
    after = resolve(Sources(variables={"WEAVEMESH_LEASE": "3h"}))
    assert OptionChange(Options(lease="2h"), unset=["admin"]).notes(after) == [
        "a key that is already trusted stays until `weavemesh admin forget`",
        "the variable still sets --lease; remove it there",
    ]
