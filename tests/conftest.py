"""Settings for all tests, and the machines of those that need a kernel."""

import asyncio
import gc
import inspect
import os
import signal

import pytest
from hypothesis import HealthCheck, settings

from tests.toolkit import simloop, wireguard_go
from tests.toolkit.agent import log_lines, logged_internal_errors, share_secret, start_mesh
from tests.toolkit.engines import engine  # noqa: F401
from tests.toolkit.lab import BIN, CNI_PLUGIN, Lab
from tests.toolkit.preloaded import preloaded_command
from tests.toolkit.printed_commands import faults_in
from tests.toolkit.simulator import first_seed, seed_count
from tests.toolkit.skips import fail_unexpected_skip
from weavemesh.base import supervision

EXAMPLES = 40
"""Of each property; WEAVEMESH_SEEDS makes them more."""
LOG_LINES_SHOWN = 15
QUICK = tuple(
    f"tests/{name}" for name in ("architecture", "property", "released", "simulation", "unit", "guides/test_coverage")
)

# By default, the garbage collector runs after every 700 new objects. That takes a third of the time of the collection.
gc.set_threshold(100_000)

# How fast the machine is must not decide whether a property test passes.
settings.register_profile(
    "any machine",
    deadline=None,
    derandomize=False,
    suppress_health_check=[HealthCheck.too_slow],
    max_examples=max(EXAMPLES, seed_count(EXAMPLES)),
)
settings.load_profile("any machine")

# A script's background job ignores SIGINT. Commands would inherit that, and tests could not interrupt them.
signal.signal(signal.SIGINT, signal.default_int_handler)

# The terminal of the developer must not change what commands print. `readline` sets COLUMNS behind `os.environ`.
for _variable in ("COLUMNS", "FORCE_COLOR", "NO_COLOR"):
    os.environ.pop(_variable, None)
    os.unsetenv(_variable)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    config.option.hypothesis_seed = config.option.hypothesis_seed or str(first_seed())
    wireguard_go.select_for_tests()


def pytest_itemcollected(item):
    """Tests in the quick directories run in `make check`, unless a marker moves them to another target."""
    if item.nodeid.startswith(QUICK) and not any(map(item.get_closest_marker, ("smoke", "slow", "long"))):
        item.add_marker("quick")


def pytest_collection_finish(session):
    """Modules and test items live until the end, so the garbage collector need not visit them again."""
    gc.freeze()
    # Hypothesis asks the collector what refers to its own generator, and the collector overlooks frozen objects.
    session.config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")


def pytest_addoption(parser):
    parser.addoption(
        "--kernel-wireguard",
        action="store_true",
        help="a test fails unless all its agents use the kernel's WireGuard",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Run each `async def` test in an event loop of its own. The marker `simulated_time` selects a `SimLoop`."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    parameters = inspect.signature(test).parameters
    coroutine = test(**{name: value for name, value in pyfuncitem.funcargs.items() if name in parameters})
    if pyfuncitem.get_closest_marker("simulated_time"):
        simloop.run(None, coroutine)
    else:
        asyncio.run(coroutine)
    return True


@pytest.fixture(autouse=True)
def _no_internal_errors(request, monkeypatch):
    """The agent survives unexpected exceptions. A test must not, unless it has the fixture `internal_errors`."""
    errors = supervision.InternalErrors()
    monkeypatch.setattr(supervision, "errors", errors)
    yield
    assert not errors.count or "internal_errors" in request.fixturenames, errors.problems()


@pytest.fixture
def internal_errors():
    """Those of this test, which causes some on purpose."""
    return supervision.errors


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Show the end of each agent's log with a failure. A rare one may not happen again."""
    report = yield
    fail_unexpected_skip(report)
    if report.failed:
        for machine in (machine for lab in Lab.entered for machine in lab.machines):
            if lines := [line for line in log_lines(machine) if "event=kernel-changed" not in line]:
                report.sections.append((f"agent of {machine.name}", "\n".join(lines[-LOG_LINES_SHOWN:])))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    report = yield
    fail_unexpected_skip(report)
    return report


@pytest.fixture(scope="session")
def preloaded_weavemesh(tmp_path_factory):
    """The words of a command that does what `weavemesh` does, and starts several times faster."""
    with preloaded_command(tmp_path_factory.mktemp("wm")) as command:
        yield command


def _lab(request):
    if os.geteuid() != 0:
        pytest.skip("needs root: network namespaces")
    if not (BIN / "weavemesh").exists() or not CNI_PLUGIN.exists():
        pytest.fail("run `make setup` first: the command line or the CNI executable is not there")
    with Lab() as lab:
        yield lab
        if "COVERAGE_PROCESS_START" in os.environ:
            # A killed agent would not write its coverage data.
            for machine in filter(log_lines, lab.machines):
                machine.weavemesh("stop", check=False)
        if request.config.getoption("--kernel-wireguard"):
            starts = [line for machine in lab.machines for line in log_lines(machine) if "event=agent-started" in line]
            assert starts and all(" datapath=kernel " in line for line in starts), starts
        if "internal_errors" not in request.fixturenames:
            lines = [line for machine in lab.machines for line in logged_internal_errors(machine)]
            assert not lines, "\n".join(lines)
        faults = [fault for machine in lab.machines for text in machine.advice for fault in faults_in(text)]
        assert not faults, "weavemesh has printed commands that would be refused"


lab = pytest.fixture(_lab, name="lab")
"""Of one test."""
module_lab = pytest.fixture(_lab, scope="module", name="module_lab")
"""Of all tests of a module."""


def _pair(lab):
    """Two hosts on one wire, with the same secret: `one` is 192.0.2.1, `other` 192.0.2.2. No agent runs."""
    one, other = lab.machine("one"), lab.machine("other")
    lab.wire(one, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
    share_secret(one, other)
    return one, other


@pytest.fixture
def pair(lab):
    return _pair(lab)


@pytest.fixture(scope="module")
def running_pair(module_lab):
    """The same hosts in one mesh, for all tests of a module that leave it as they found it."""
    hosts = _pair(module_lab)
    start_mesh(*hosts)
    return hosts


@pytest.fixture
def trio(lab):
    """Three hosts on one switch, 192.0.2.1 to 192.0.2.3, with the same secret. No agent runs."""
    one, two, three = lab.lan("one", "two", "three")
    share_secret(one, two, three)
    return one, two, three
