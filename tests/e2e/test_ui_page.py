"""The page of the live map in a real browser, for made-up meshes."""

import random
import re
import threading
import time
from contextlib import contextmanager
from itertools import combinations

import pytest
from msgspec.structs import replace

from tests.toolkit import made_up_mesh
from tests.toolkit.browser import browser, require_chromium
from tests.toolkit.lab import wait_until
from tests.toolkit.made_up_mesh import MadeUpAgent, MadeUpMesh, served, shop
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.errors import UserError
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.operations.ui import watch
from weavemesh.operations.ui.server import MapServer

pytestmark = pytest.mark.timeout(600)

TAB, ENTER, ESCAPE, LEFT, UP, RIGHT, DOWN = "\ue004", "\ue007", "\ue00c", "\ue012", "\ue013", "\ue014", "\ue015"
MARKUP, ALEPH, BETH = "<img src=x onerror=y>", "אלף", "בית"
RECTANGLES = """return [...document.querySelectorAll(arguments[0])].map((element) => {
    const { left, top, right, bottom } = element.getBoundingClientRect();
    return [left, top, right, bottom];
})"""


@pytest.fixture(scope="module")
def page():
    require_chromium()
    with browser() as page:
        yield page


@pytest.fixture(autouse=True)
def long_wait_for_the_first_answer(monkeypatch):
    """Up to 300 agents share the process of the test."""
    monkeypatch.setattr(watch, "FIRST_S", 300.0)
    monkeypatch.setattr(watch, "LATE_S", 300.0)


@contextmanager
def showing(page, hosts, *, width=1400, height=900):
    page.set_window(width=width, height=height)
    with served(hosts) as address:
        try:
            # The second time, the picture does not depend on which hosts have answered first.
            for _ in range(2):
                page.open(address)
                wait_until(
                    lambda: not re.search("sking|Out of date|No data", page.text("#state")),
                    what="the answers of all hosts",
                )
            yield
            assert page.errors() == []
        finally:
            page.open("about:blank")


def go(page, selector, path):
    page.click(selector)
    wait_until(lambda: page.texts("#path a") == ["Whole mesh", *path], what=f"the path {path}")


def test_the_mouse_leads_from_the_whole_mesh_to_the_sentences_of_why(page):
    with showing(page, shop().hosts()):
        assert set(page.texts(".box strong")) == {"web", "api", "database", "cache", "stranger", "pay.example.com"}
        assert "tcp/8080 1.3 MB/s" in page.texts(".label")
        assert page.texts(".label.denied") == ["✕ tcp/5432 denied by policy shop/database"]
        go(page, ".place:nth-child(2) .title", ["eu-west-1b"])
        go(page, ".host[title^=node4]", ["eu-west-1b", "node4"])
        assert set(page.texts(".box strong")) == {"api", "database", "stranger"}
        go(page, ".box.inside", ["eu-west-1b", "node4", "database"])
        go(page, ".box.inside", ["eu-west-1b", "node4", "database", "database-0"])
        assert set(page.texts(".box strong")) == {"api-1", "api-2", "database-0", "stranger-1"}
        page.click(".label.denied")
        wait_until(lambda: "ingress is denied" in page.text(".sentences"), what="the explanation")
        assert "(test/stranger-1) is on node1\n" in page.text(".sentences")
        page.script("history.go(-3)")
        wait_until(lambda: page.texts("#path a")[-1] == "node4", what="the way back")


def test_only_a_current_denial_is_red(page):
    mesh = shop()
    mesh.deny(mesh.add_pod("test/backup-1", 1), mesh.pods[6], 6379, "shop/cache", ago_s=540)
    with showing(page, mesh.hosts()):
        assert page.texts(".pill.bad") == ["1 denied"] and page.texts(".pill.past") == ["1 denied earlier"]
        assert page.texts(".label.denied") == ["✕ tcp/5432 denied by policy shop/database"]
        assert re.fullmatch(r"tcp/6379 · \d+ min ago denied by policy shop/cache", *page.texts(".label.past"))
        assert page.texts(".box.refused strong") == ["stranger"]
        assert page.texts("#panel .card.bad strong") == ["test/stranger → shop/database"]


@pytest.mark.long
def test_the_keyboard_does_the_same(page):
    with showing(page, shop().hosts()):
        page.press(4 * TAB)  # the path, what is denied, the search, the graph
        assert page.text(":focus strong") == "web"
        page.press(2 * RIGHT)  # over the label
        assert page.text(":focus strong") == "api"
        page.press(2 * LEFT)
        assert page.text(":focus strong") == "web"
        page.press(ENTER)
        wait_until(lambda: page.text(".top h2") == "web", what="the application")
        assert page.text(":focus strong") == "web-1"
        page.press(ESCAPE)
        wait_until(lambda: page.texts("#path a") == ["Whole mesh"], what="the way back")
        page.press("/10.32.3.2" + DOWN + ENTER)
        wait_until(lambda: page.text(".top h2") == "database-0", what="the pod that was searched for")


@pytest.mark.long
def test_the_focus_and_the_boxes_stay_while_rates_change(page):
    mesh = shop()
    with showing(page, mesh.hosts()):
        places = page.script(RECTANGLES, ".box")
        page.script("document.querySelector('#panel .row:last-child').focus()")
        assert page.text(":focus").startswith("api → pay.example.com")
        mesh.connect(mesh.pods[3], "198.51.100.7", 443, 9e6, domain="pay.example.com")
        wait_until(lambda: "9.0 MB/s" in page.text("#panel .row"), what="the busiest connection")
        assert page.text(":focus") == page.text("#panel .row")
        assert page.script(RECTANGLES, ".box") == places


@pytest.mark.long
def test_the_page_says_when_the_selected_pod_is_gone_and_keeps_the_focus(page):
    mesh = shop()
    with showing(page, mesh.hosts()):
        go(page, ".box[title=web]", ["web"])
        go(page, ".box[title=web-1]", ["web", "web-1"])
        assert page.text(":focus strong") == "web-1"
        mesh.pods.pop(0)
        wait_until(lambda: "no longer in the mesh" in page.text("#panel"), what="the note")
        assert page.texts("#path a") == ["Whole mesh", "web"] and page.text(":focus strong") == "web-2"


@pytest.mark.long
def test_applications_keep_their_colours_when_one_is_added(page):
    mesh = shop()
    script = "return [...document.querySelectorAll('.host .app')].map((app) => [app.innerText, app.className])"
    with showing(page, mesh.hosts()):
        before = dict(page.script(script))
        mesh.add_pod("shop/accounts-1", 3)
        wait_until(lambda: "accounts" in page.texts(".host .app"), what="the new application")
        after = dict(page.script(script))
        assert after.pop("accounts") not in before.values()
        assert after == before


@pytest.mark.long
def test_the_pods_of_a_silent_host_are_counted_apart(page):
    mesh = shop()
    mesh.silent = {1}
    with showing(page, mesh.hosts()):
        assert page.text(".counts") == "4 hosts · 6 pods, 2 unreachable"
        assert page.text(".box[title=web] small") == "shop · 2 pods, 1 unreachable"


def test_a_device_counts_once_and_containers_are_not_called_pods(page):
    mesh = MadeUpMesh(3)
    web, laptops = mesh.add_pod("web", 0), [mesh.add_pod("laptop", host, {DEVICE_LABEL: "true"}) for host in (0, 1)]
    mesh.pods = [replace(pod, kind="container") for pod in mesh.pods]
    mesh.connect(laptops[0], web, 80)
    for address in ("169.254.1.1", "fe80::1", mesh.peers[0].addresses[0]):
        mesh.connect(web, address, 22)
    mesh.silent = {1}
    with showing(page, mesh.hosts()):
        assert page.text(".counts") == "3 hosts · 1 container · 1 device"
        assert {"laptop device of node1, node2", "web 1 container"} <= set(page.texts(".box"))
        assert "pod" not in page.text("main")
        go(page, ".box[title=laptop]", ["laptop"])
        assert page.texts("#panel section:has(a[href*=host]) .row") == ["node1 10.32.0.3", "node2 10.32.1.2 no answer"]
        go(page, "#path a", [])
        go(page, ".box[title=hosts]", ["hosts"])
        assert page.texts("#panel .row[data-group] .main") == ["node1", "node2", "node3"]


def test_routes_show_their_gateways_and_their_connections(page, monkeypatch):
    mesh, status = shop(), MadeUpAgent.status
    peers = tuple(peer.name for peer in mesh.peers[2:])
    office = RouteStatus(
        network="172.20.0.0/24", gateways=("node3", "node4"), peers=peers, state="active", gateway="node4"
    )
    broken = RouteStatus(network="fd20::/64", gateways=(MARKUP,), peers=(None,), state="no-gateway", reason=MARKUP)
    routes = {"node1": (office, broken), "node4": (replace(office, state="serving", gateway=None),)}

    def with_routes(agent, query):
        report = status(agent, query)
        return replace(report, routes=routes.get(report.agent.nickname, ()))

    monkeypatch.setattr(MadeUpAgent, "status", with_routes)
    mesh.connect(mesh.pods[0], "172.20.0.9", 631)
    with showing(page, mesh.hosts()):
        assert page.texts(".row.route") == ["fd20::/64 no gateway", "172.20.0.0/24 via node4"]
        assert page.texts(".gateway") == 2 * ["gateway to 172.20.0.0/24"]
        go(page, ".box[title^='172.20']", ["172.20.0.0/24"])
        assert set(page.texts(".box strong")) == {"web", "172.20.0.9"}
        assert page.texts("#panel .row")[:2] == ["node3 not in use", "node4 in use"]
        assert page.texts(".sentences li") == ["node1: via node4", "node4: directly, as a gateway"]
        routes["node2"] = (replace(office, state="no-gateway", gateway=None),)
        wait_until(lambda: page.text(".top p") == "no gateway on node2", what="the host without a gateway")
        page.press("/fd20" + ENTER)
        wait_until(lambda: page.texts(".box.down") == ["fd20::/64 no gateway"], what="the route without connections")
        assert page.texts("#panel .row") == [f"{MARKUP} not in the mesh"] and MARKUP in page.text(".sentences")
        assert page.script("return document.images.length") == 1


@pytest.mark.long
def test_a_narrow_window_scrolls_to_what_is_selected(page):
    with showing(page, shop().hosts(), width=800, height=650):
        page.click(".label.denied")
        page.wait_for(".sentences")
        assert 0 < page.script(RECTANGLES, "#panel .card")[0][3] < 650
        go(page, ".host[title^=node4]", ["eu-west-1b", "node4"])
        assert page.script("return scrollY") == 0


def test_what_only_would_be_denied_is_counted_apart(page):
    mesh = shop()
    mesh.connect(mesh.pods[0], mesh.pods[1], 80, verdict="would be denied", policies=("shop/web",))
    with showing(page, mesh.hosts()):
        assert page.texts(".pill") == ["1 denied", "1 would be denied"]
        assert page.texts("#panel .card strong")[1] == "inside web"
        assert page.script("const it = document.querySelector('.inner'); return it.scrollWidth <= it.clientWidth")


@pytest.mark.long
def test_many_denied_lines_leave_room_for_those_that_work(page):
    mesh = shop()
    for number in range(20):
        mesh.deny(mesh.add_pod(f"shop/job{number}-1", 0), mesh.pods[5], 5432, "shop/database")
    with showing(page, mesh.hosts(), width=800, height=650):
        assert page.texts(".label.denied") and {"web", "api"} <= set(page.texts(".box strong"))


@pytest.mark.long
def test_pods_say_the_end_of_a_long_host_name(page):
    mesh = shop()
    mesh.peers[3] = replace(mesh.peers[3], nickname="gke-prod-default-pool-1a2b3c4d-x7k2.c.shop.internal")
    with showing(page, mesh.hosts()):
        go(page, ".box[title=database]", ["database"])
        assert page.text(".box.inside small") == "on …ol-1a2b3c4d-x7k2"


@pytest.mark.long
def test_questions_to_dns_servers_are_shown_on_request(page):
    with showing(page, shop().hosts()):
        assert "udp/53" not in page.text("#graph")
        page.click(".legend a")
        wait_until(lambda: "udp/53" in page.text("#graph"), what="DNS")


@pytest.mark.long
def test_on_kubernetes_probes_of_the_kubelet_are_shown_on_request(page):
    mesh = shop()
    mesh.peers = [replace(peer, node=f"cluster/{peer.nickname}") for peer in mesh.peers]
    own, other, *_ = mesh.answers().mesh.names
    mesh.connect(own, mesh.pods[0], 8081)
    mesh.connect(other, mesh.pods[0], 8082)
    with showing(page, mesh.hosts()):
        assert "tcp/8082" in page.text("#panel") and "tcp/8081" not in page.text("#panel")
        page.click(".legend a")
        wait_until(lambda: "tcp/8081" in page.text("#graph"), what="the probe")


def test_names_stay_text_and_in_their_order(page):
    mesh = MadeUpMesh(2)
    client, server, other = (mesh.add_pod(f"shop/{name}", 1) for name in (ALEPH, BETH, MARKUP))
    mesh.deny(client, server, 80, MARKUP)
    mesh.connect(other, mesh.add_pod("shop/a\u202eb", 0), 80)
    with showing(page, mesh.hosts()):
        assert {text[:8] for text in page.texts(".box strong")} == {ALEPH, BETH, MARKUP[:8], r"a\u202eb"}
        assert MARKUP in page.text("#panel .card")
        assert page.script("return document.images.length") == 1
        first, second = page.script(RECTANGLES, "#panel .card strong bdi")
        assert page.texts("#panel .card strong bdi") == [ALEPH, BETH] and first[2] < second[0]


def test_an_empty_mesh_says_what_to_do_next(page):
    mesh = MadeUpMesh(1)
    with showing(page, mesh.hosts(0)):
        assert "weavemesh attach" in page.text(".empty") and "weavemesh up node1" in page.text(".empty")
        mesh.add_pod("web", 0)
        wait_until(lambda: page.texts(".empty .box strong") == ["web"], what="the first container")


@pytest.mark.long
def test_the_page_says_when_it_is_out_of_date(page):
    with served(shop().hosts()) as address:
        page.open(address)
        page.wait_for(".box")
    wait_until(lambda: "has ended" in page.text("#state"), what="the warning")
    page.open("about:blank")
    page.errors()  # its failed requests


def is_shown_as_stale(page):
    """Whether everything is dimmed, the warning is in view, and nothing claims that all is well."""
    opacities = page.script(
        "return ['talk', 'where', 'panel'].map((id) => Number(getComputedStyle(document.getElementById(id)).opacity))"
    )
    is_in_view = page.script(RECTANGLES, "#state")[0][1] >= 0
    text = page.text("body")
    return max(opacities) < 0.5 and is_in_view and "Out of date" in text and "All is well" not in text


def well_mesh():
    mesh = MadeUpMesh(3)
    mesh.connect(mesh.add_pod("web", 0), mesh.add_pod("db", 1), 5432)
    mesh.connect(mesh.add_pod("mail", 2), "198.51.100.7", 25)
    return mesh


@contextmanager
def hanging_requests(monkeypatch):
    """The server accepts requests and never responds, as `ssh -L` does when its link is cut."""
    released = threading.Event()

    def hang(*_):
        released.wait()
        raise UserError("the link was cut", remedy="")

    with monkeypatch.context() as patch:
        patch.setattr(MapServer, "_ask", hang)
        try:
            yield patch.undo
        finally:
            released.set()


@pytest.mark.long
@pytest.mark.parametrize("width", [1000, 1400])
def test_a_request_that_hangs_makes_the_page_stale_until_the_next_one_succeeds(page, monkeypatch, width):
    with showing(page, well_mesh().hosts(), width=width, height=600):
        assert "All is well" in page.text("#panel")
        page.script("scrollTo(0, 10000)")
        with hanging_requests(monkeypatch) as stop_hanging:
            wait_until(lambda: is_shown_as_stale(page), what="the warning", seconds=60)
            stop_hanging()
            wait_until(lambda: "All is well" in page.text("#state"), what="a new request")
        assert all("409" in error for error in page.errors())


def test_the_page_is_stale_after_its_laptop_has_slept(page):
    with showing(page, well_mesh().hosts(), width=390):
        # Within one script, no response can arrive, and no timer can run.
        dimmed_text = page.script("""const now = Date.now;
            Date.now = () => now() + 3600_000;
            document.dispatchEvent(new Event("resume"));
            return getComputedStyle(document.getElementById("talk")).opacity < 0.5 && document.body.innerText""")
        assert dimmed_text and "Out of date" in dimmed_text and "All is well" not in dimmed_text
        wait_until(lambda: "All is well" in page.text("#state"), what="the next response")


@pytest.mark.long
def test_a_tab_that_returns_from_the_background_is_stale_until_the_agents_have_answered(page, monkeypatch):
    monkeypatch.setattr(watch, "LATE_S", 3.0)
    mesh = well_mesh()
    with showing(page, mesh.hosts()):
        page.script("document.onvisibilitychange = () => (window.shown = document.getElementById('state').innerText)")
        with page.in_background():
            time.sleep(15)
            mesh.hung = {0, 1, 2}
        assert "Out of date" in page.script("return shown")
        time.sleep(3)
        assert is_shown_as_stale(page)
        mesh.hung = set()
        wait_until(lambda: "All is well" in page.text("#state"), what="the new answers")


@pytest.mark.long
def test_the_connections_of_a_host_that_hangs_are_not_shown(page, monkeypatch):
    monkeypatch.setattr(watch, "LATE_S", 3.0)
    mesh = well_mesh()
    with showing(page, mesh.hosts()):
        mesh.hung = {2}
        wait_until(lambda: page.text(".host[title^=node3] small") == "being asked", what="the host", seconds=60)
        assert "tcp/25" not in page.text("body") and "All is well" not in page.text("body")
        mesh.hung = set()
        wait_until(lambda: "tcp/25" in page.text("#graph"), what="its connection")


def test_an_open_panel_explains_the_current_denial_by_the_current_policy(page, monkeypatch):
    mesh, judge = shop(), MadeUpAgent.policies_judge
    mesh.deny(mesh.pods[-1], mesh.pods[5], None, "shop/removed", ago_s=300)
    mesh.flows[mesh.peers[3].name][-1] = replace(mesh.flows[mesh.peers[3].name][-1], protocol="icmp")

    def busy(*_):
        raise UserError("this host is busy", remedy="wait")

    monkeypatch.setattr(MadeUpAgent, "policies_judge", busy)
    with showing(page, mesh.hosts()):
        assert page.texts(".label.denied") == ["✕ tcp/5432 denied by policy shop/database"]
        page.click(".label.denied")
        wait_until(lambda: "is busy" in page.text(".sentences"), what="the error")
        monkeypatch.setattr(MadeUpAgent, "policies_judge", judge)
        wait_until(lambda: "tcp/5432 to shop/database" in page.text(".sentences"), what="the remedy", seconds=60)
        mesh.policy = {**mesh.policy, "metadata": {"name": "strict", "namespace": "shop"}}
        wait_until(lambda: "tcp/5432 to shop/strict" in page.text(".sentences"), what="the new policy", seconds=60)
        assert all("409" in error for error in page.errors())


@pytest.mark.long
def test_a_host_that_failed_before_the_map_started_has_its_containers_counted(page):
    mesh = well_mesh()
    mesh.peers[2], mesh.silent, mesh.unlisted = replace(mesh.peers[2], containers=1), {2}, {2}
    with showing(page, mesh.hosts(0)):
        assert "1 unreachable container" in page.text(".counts")
        assert page.text(".host[title^=node3] .apps") == "1 unreachable container"
        page.click(".host[title^=node3]")
        wait_until(lambda: "node3, with 1 unreachable container" in page.text(".empty"), what="what it last reported")


@pytest.mark.long
def test_a_selection_does_not_pass_to_the_next_owner_of_its_address(page):
    mesh = shop()
    with showing(page, mesh.hosts()):
        go(page, ".box[title=database]", ["database"])
        go(page, ".box[title=database-0]", ["database", "database-0"])
        mesh.pods[5] = replace(mesh.pods[5], name="wiki-0", labels={})
        wait_until(lambda: "no longer in the mesh" in page.text("#panel"), what="the note")
        assert page.texts("#path a") == ["Whole mesh"]
        page.click(".label.denied")
        wait_until(lambda: "now belongs to wiki-0" in page.text(".sentences"), what="no explanation of the new owner")


@pytest.mark.long
def test_a_denial_between_two_hosts_is_a_line_of_its_own(page):
    mesh = shop()
    first, second, *_ = mesh.answers().mesh.names
    mesh.deny(first, second, 22, "servers")
    with showing(page, mesh.hosts()):
        assert {"node1", "node2"} <= set(page.texts(".box strong"))
        page.click(".label.denied[title^='node1 to node2']")
        wait_until(lambda: "node2" in page.text(".sentences"), what="the explanation")
        go(page, ".box[title=node2]", ["node2"])


def search(page, text):
    page.script("const it = document.getElementById('search'); it.focus(); it.select()")
    page.press(text)


def test_enter_opens_the_exact_match_with_its_labels(page):
    mesh = shop()
    mesh.add_pod("shop/redis-exporter", 0, {"app": "redis-exporter"})
    redis = mesh.add_pod("redis", 1, {"app": "store", "role": "admin", "note": MARKUP})
    mesh.pods[-1] = replace(redis, kind="container", addresses=(*redis.addresses, "fd00::a20:104"))
    mesh.aliases["kv"] = redis.addresses
    with showing(page, mesh.hosts()):
        for text in ("redis", "kv"):
            search(page, text + ENTER)
            wait_until(lambda: page.text(".top h2") == "redis", what=f"the match for {text}", seconds=60)
            go(page, "#path a", [])
        search(page, MARKUP)
        page.click("#panel .row")
        wait_until(lambda: f"note={MARKUP}" in page.text("#panel"), what="the labels")
        assert "fd00::a20:104" in page.text(".top") and page.script("return document.images.length") == 1


@pytest.mark.long
@pytest.mark.parametrize("width", [1000, 1400])
def test_the_arrow_keys_reach_every_result_and_namesakes_have_their_namespaces(page, width):
    mesh = MadeUpMesh(2)
    for number in range(10):
        mesh.add_pod(f"team{number}/database-0", 1)
    with showing(page, mesh.hosts(), width=width):
        search(page, "datab")
        wait_until(lambda: len(page.texts("#panel .row")) == 16, what="the results")
        page.press(18 * DOWN + ENTER + DOWN)
        assert page.text(":focus").split() == ["database-0", "team9", "on", "node2"]
        page.press(19 * UP)
        assert page.script("return document.activeElement.id") == "search"
        search(page, "team7/database-0" + ENTER)
        wait_until(lambda: page.text(".top p").startswith("team7 · "), what="the pod of this namespace")


LONG = "www-" + "w" * 49 + "-number-"
CLIPPED = """return [...document.querySelectorAll("body *")].filter((it) =>
    it.scrollWidth > it.clientWidth + 1 && getComputedStyle(it).overflowX !== "visible" && !it.matches(".head strong")
).map((it) => it.innerText)"""


def long_names():
    mesh = MadeUpMesh(2)
    mesh.peers[1] = replace(mesh.peers[1], nickname=f"{LONG}h1", place=f"{LONG}p1")
    client, server, other = (mesh.add_pod(f"{LONG}ns/{LONG}{end}", 1, {}) for end in ("a1", "b2", "c3"))
    mesh.deny(client, server, 5432, f"{LONG}ns/{LONG}p9")
    mesh.connect(other, server, 5432)
    mesh.add_pod(f"{LONG}d4", 0, {})
    return mesh


@pytest.mark.long
@pytest.mark.parametrize("width", [390, 1000])
def test_long_names_keep_their_ends_and_the_width_of_the_page(page, width):
    def assert_fits():
        assert page.script("return document.documentElement.scrollWidth") <= width
        assert page.script(CLIPPED) == []

    with showing(page, long_names().hosts(), width=width):
        assert_fits()
        assert page.text(".label.denied").endswith("p9")
        assert {"a1", "b2"} <= {text[-2:] for text in page.texts(".box strong")}
        for selector in (".host[title^=www]", ".box[title$=b2]", ".box[title$=b2]", ".label.denied"):
            before = page.text("#panel")
            page.click(selector)
            wait_until(lambda before=before: page.text("#panel") != before, what=selector)
            assert_fits()
        search(page, "www")
        assert_fits()


def assert_apart(rectangles):
    for one, other in combinations(rectangles, 2):
        assert one[2] <= other[0] or other[2] <= one[0] or one[3] <= other[1] or other[3] <= one[1]


def tangle():
    """Sixty applications in one namespace that talk with each other at random, also in circles."""
    mesh, chance = MadeUpMesh(3), random.Random(1)
    pods = [mesh.add_pod(f"default/application-with-a-long-name{number}-0", number % 3) for number in range(60)]
    for _ in range(600):
        mesh.connect(chance.choice(pods), chance.choice(pods), chance.randrange(80, 90), chance.random() * 1e6)
    mesh.deny(pods[1], pods[2], 22, "no-ssh")
    return mesh


MESHES = {"shop": shop, "company": lambda: made_up_mesh.company(300, pods=1000, connections=3000), "tangle": tangle}


@pytest.mark.long
@pytest.mark.parametrize("name", ["shop", "company", pytest.param("tangle", marks=pytest.mark.long)])
def test_nothing_overlaps_and_what_is_denied_is_drawn_in_each_window(page, name):
    mesh = MESHES[name]()
    for width in (800, 2000):
        with showing(page, mesh.hosts(), width=width, height=1000):
            assert page.texts(".label.denied")
            assert len(page.texts(".host")) == len(mesh.peers)
            assert page.script("return document.documentElement.scrollWidth") <= width
            assert page.script("const it = document.querySelector('#graph'); return it.scrollWidth <= it.clientWidth")
            assert_apart(page.script(RECTANGLES, ".spot, .label"))


RANDOM_GRAPHS = """return import("./layout.js").then(({ layers, place }) => {
    let state = 1;
    const below = (most) => (state = (state * 48271) % 2147483647) % most;
    return Array.from({ length: 300 }, () => {
        const boxes = Array.from({ length: 1 + below(18) }, (_, key) => ({ key, width: 130 + below(100), height: 62 }));
        const pairs = Array.from({ length: below(31) }, () => [below(boxes.length), below(boxes.length)]);
        const edges = pairs.filter(([from, to]) => from !== to).map(([from, to], key) =>
            ({ key, from, to, ...(below(3) ? { width: 80, height: 40 } : { width: 0, height: 0 }) }));
        const isWhole = below(2) === 1;
        const room = { width: 700 + below(900), height: 600 };
        const placed = place(layers(boxes, edges, isWhole ? boxes.length : 5), room);
        const corners = ([x, y], { width, height }) => [x - width / 2, y - height / 2, x + width / 2, y + height / 2];
        const labels = edges.filter(({ key, width }) => width && placed.edges.has(key));
        return {
            size: [placed.width, placed.height],
            missing: isWhole ? edges.length - placed.edges.size : 0,
            curves: [...placed.edges.values()].map(({ curve }) => curve).join(" "),
            rectangles: [
                ...boxes.map((box) => corners(placed.boxes.get(box.key), box)),
                ...labels.map((edge) => corners(placed.edges.get(edge.key).label, edge)),
            ],
        };
    });
})"""


@pytest.mark.long
def test_any_graph_is_placed_whole_and_without_overlaps(page):
    with showing(page, shop().hosts()):
        for graph in page.script(RANDOM_GRAPHS):
            assert graph["missing"] == 0 and "NaN" not in graph["curves"]
            assert_apart(graph["rectangles"])
            for left, top, right, bottom in graph["rectangles"]:
                assert 0 <= left < right <= graph["size"][0] and 0 <= top < bottom <= graph["size"][1]
