"""Which source gives an option its value at each kind of start, and what `up` and `set` conclude from that."""

import pytest

from weavemesh.base.errors import UserError
from weavemesh.config import carry_over
from weavemesh.config.option_change import OptionChange
from weavemesh.config.options import LastStart, Options
from weavemesh.config.resolution import ServiceUnit, Sources, resolve, sources_of_start
from weavemesh.config.start_checks import Obstacle
from weavemesh.config.start_decisions import compare_with_running, ignored_by_service, launch_of
from weavemesh.credentials.admin_key import AdminKey

KEPT_OPTION = "interface"
OTHER_OPTION = "nickname"


def winner(option, present, *, has_service, is_unset):
    """Return the source among `present` whose value a start uses. Each source has its own name as the value."""

    def options(source):
        return Options(**{option: source}) if source in present else Options()

    file = options("file").variables()
    stored = Sources(last=LastStart(options=options("kept")), invited=options("invited")).with_file(file)
    if is_unset:
        file = {}
        stored = OptionChange(Options(), unset=[option]).stored_after(stored, file=file)
    unit = ServiceUnit(command=options("unit"), environment=options("unit-variable").variables() | file)
    sources = sources_of_start(
        stored,
        given=options("argument"),
        environment=options("variable").variables(),
        unit=unit if has_service else None,
    )
    return getattr(resolve(sources).options, option)


@pytest.mark.parametrize(
    ("option", "has_service", "is_unset", "order"),
    [
        (KEPT_OPTION, False, False, "argument variable file kept invited"),
        (OTHER_OPTION, False, False, "argument variable file invited"),
        (KEPT_OPTION, True, False, "unit file unit-variable argument kept invited"),
        (OTHER_OPTION, True, False, "unit file unit-variable invited"),
        (KEPT_OPTION, False, True, "argument variable"),
        (OTHER_OPTION, True, True, "unit unit-variable"),
    ],
)
def test_the_sources_count_in_this_order_and_no_other_counts(option, has_service, is_unset, order):
    present = {"argument", "variable", "unit", "unit-variable", "file", "kept", "invited"}
    winners = []
    while source := winner(option, present, has_service=has_service, is_unset=is_unset):
        winners.append(source)
        present.remove(source)
    assert winners == order.split()


JOINING = Options(targets=("new",), port="7001")
BEHIND_PROXY = Options(proxy="proxy:3128", secret_file="/secret")
WORKED = Options(targets=("old",), port="7000")


@pytest.mark.parametrize(
    ("last", "given", "expected"),
    [
        pytest.param(LastStart(options=JOINING, was_ready=False, before=WORKED), Options(), WORKED, id="failed"),
        pytest.param(LastStart(options=JOINING, was_ready=False), Options(), JOINING, id="still joining"),
        pytest.param(
            LastStart(options=JOINING, was_ready=False), Options(targets=("a",)), Options(targets=("a",)), id="retyped"
        ),
        pytest.param(LastStart(options=Options(port="7001"), was_ready=False), Options(), Options(), id="never ran"),
        pytest.param(LastStart(options=WORKED, unset=("targets",)), Options(), Options(port="7000"), id="removed"),
        pytest.param(LastStart(options=BEHIND_PROXY), Options(), BEHIND_PROXY, id="proxy"),
        pytest.param(
            LastStart(options=WORKED), Options(port="7001"), Options(targets=("old:7000",), port="7001"), id="new port"
        ),
        pytest.param(LastStart(options=WORKED), Options(port="7000"), WORKED, id="same port"),
        pytest.param(LastStart(options=Options(proxy="none")), Options(), Options(), id="proxy switched off"),
    ],
)
def test_what_is_kept_from_the_last_start(last, given, expected):
    assert resolve(Sources(command_line=given, last=last)).options == expected


RAN = Options(policy_from=("later",), dns_domain="corp", policy="observe")
INVITED = Options(policy_from=("boss",), no_relay=True)


@pytest.mark.parametrize(
    ("saved", "last", "is_lost", "expected"),
    [
        (INVITED, None, False, INVITED),
        (INVITED, LastStart(options=RAN, was_ready=False), False, INVITED),
        (INVITED, LastStart(options=RAN), False, Options(policy_from=("later",), no_relay=True)),
        (INVITED, LastStart(options=RAN), True, Options(policy_from=("later",), no_relay=True)),
        (Options(), LastStart(options=RAN), False, Options()),
        (Options(), LastStart(options=RAN), True, Options(policy_from=("later",), dns_domain="corp")),
    ],
)
def test_which_options_of_the_invitation_apply(saved, last, is_lost, expected):
    assert carry_over.invited_in_effect(saved, last=last, is_lost=is_lost) == expected


def test_only_options_that_nothing_keeps_lapse():
    ran = Options(port="7000", admin="key", mtu="1300", lease="2h", no_relay=True, policy_from=("boss",))
    last = carry_over.with_unset(LastStart(options=ran), ["mtu"])
    earlier = carry_over.unchanged(last, stored=Options(lease="3h"))
    resolved = resolve(Sources(last=last, invited=Options(no_relay=True)))
    assert carry_over.notes(resolved, earlier=earlier) == [
        "kept from the last start: --port=7000",
        "kept from the invitation, until `set --unset` removes it: --no-relay",
        "not given again, so no longer in effect: --policy-from=boss",
    ]
    assert carry_over.notes(resolve(Sources()), earlier=Options()) == []


@pytest.mark.parametrize(
    ("running", "wanted", "conflicting", "omitted"),
    [
        (Options(mtu="1300"), Options(mtu="1400"), ["mtu"], []),
        (Options(mtu="1300"), Options(no_relay=True), ["no_relay"], ["mtu"]),
        (Options(), Options(policy="enforce", targets=("a",)), [], []),
    ],
)
def test_how_a_command_differs_from_the_running_agent(running, wanted, conflicting, omitted):
    assert compare_with_running(running, wanted=wanted, upcoming=wanted) == (conflicting, omitted)


def test_a_trusted_admin_key_need_not_be_given_again():
    running = Options(admin=AdminKey.generate().public)
    assert compare_with_running(running, wanted=Options(), upcoming=Options()) == ([], [])
    other = Options(admin=AdminKey.generate().public)
    assert compare_with_running(running, wanted=other, upcoming=other) == (["admin"], [])


def test_a_service_ignores_only_options_that_differ_from_its_own():
    given = Options(targets=("a",), mtu="1300", policy="enforce", lease="2h")
    assert ignored_by_service(given, effective=Options(lease="2h", no_relay=True)) == {"mtu"}


def test_the_agent_remembers_the_names_of_secret_variables_but_not_their_values():
    environment = {"WEAVEMESH_PROXY_PASSWORD": "hidden", "WEAVEMESH_SECRET": "", "WEAVEMESH_MTU": "1300"}
    unit = ServiceUnit(command=Options(lease="2h"), environment=environment)
    sources = sources_of_start(Sources(), given=Options(), environment={}, unit=unit)
    launch = launch_of(sources, is_service=True)
    assert launch.arguments == Options(lease="2h")
    assert launch.variables == Options(mtu="1300")
    assert launch.secret_variables == ("WEAVEMESH_PROXY_PASSWORD",)
    assert "hidden" not in f"{unit!r} {sources!r}"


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
    after = resolve(Sources(environment={"WEAVEMESH_LEASE": "3h"}))
    assert OptionChange(Options(lease="2h"), unset=["admin"]).notes(after, newly_used=file) == [
        "a key that is already trusted stays until `weavemesh admin forget`",
        "the file's other options now apply too: --proxy=me:…@proxy:1 --mtu=1300",
        "the variable still sets --lease; remove it there",
    ]
