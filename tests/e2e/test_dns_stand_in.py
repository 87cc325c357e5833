"""The lookups of real resolvers survive the agent's end, and nothing opens or leaks meanwhile.

The clients send each query only once, and wait long. So a lost query is a failure, and a slow machine is none.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle, product
from pathlib import Path
from threading import Event

import pytest

from tests.toolkit import disks
from tests.toolkit.agent import addresses_of, file_of, kill_agent, resolve, start_mesh, wait_until_well
from tests.toolkit.changing_dns import set_resolvers
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.name_server import dnsmasq, drop_queries
from tests.toolkit.resolved import prepared, resolved
from tests.toolkit.resolvers import CLIENTS, build_clients

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

AGENT, UPSTREAM, ANSWER, LOG = "169.254.1.1", "192.0.2.2", "192.0.2.80", "/run/questions"
ONCE = "timeout:20", "attempts:1"


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    build_clients(folder := tmp_path_factory.mktemp("wm-clients"))
    return folder


@pytest.fixture
def site(pair):
    """Two hosts, of which the second has the first one's resolver, and the container `db`."""
    host, other = pair
    set_resolvers(host, UPSTREAM)
    records = (f"--address=/example.com/{address}" for address in (ANSWER, "2001:db8::80"))
    with dnsmasq(other, UPSTREAM, *records, "--local=/#/", "--log-queries", f"--log-facility={LOG}"):
        start_mesh(host, other)
        db = other.add_pod("db")
        wait_until(lambda: resolve(host, "db"), what="the name db")
        yield host, other, str(db.ipv4)


def cni_client(host, clients, name):
    """Return a function that looks up a name in a new pod, with a program of CLIENTS."""
    host.add_pod(name)
    settings = f"nameserver {AGENT}\nsearch mesh.internal\noptions ndots:2 {' '.join(ONCE)}\n"
    host.write_file(f"/etc/netns/{name}/resolv.conf", settings, mode=0o644)
    return lambda client, asked: host.run("ip", "netns", "exec", name, str(clients / Path(client).name), asked).stdout


def assert_finds(look_up, expected):
    for client, (name, address) in product(CLIENTS, expected.items()):
        assert address in look_up(client, name).split(), (client, name)


@contextmanager
def always_finding(look_up, expected):
    """Look up the names throughout the block."""
    has_ended = Event()

    def keep_asking():
        for name in cycle(expected):
            assert_finds(look_up, {name: expected[name]})
            if has_ended.is_set():
                return

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(keep_asking)
        try:
            yield
        finally:
            has_ended.set()
        asking.result()


def dig(place, *words, server=AGENT):
    return place.run("dig", "+tries=1", "+time=1", f"@{server}", *words, check=False).stdout


def take_down(host):
    host.weavemesh("down")
    assert not host.processes("weavemesh")
    assert not [*file_of(host, "/run/weavemesh").glob("dns*")]


def test_lookups_survive_restarts_a_crash_and_a_stop(site, clients):
    host, _, db = site
    look_up = cni_client(host, clients, "web")
    used = {"db": db, "db.mesh.internal": db, "example.com": ANSWER}
    assert_finds(look_up, used)

    with always_finding(look_up, used | {"www.example.com": ANSWER}):
        host.restart_agent()
        host.restart_agent()
    kill_agent(host)
    assert_finds(look_up, used | {"new.example.com": ANSWER})
    with always_finding(look_up, used):
        host.weavemesh("up")
        host.weavemesh("stop")
    assert_finds(look_up, used | {"newer.example.com": ANSWER})

    take_down(host)


@pytest.mark.long
def test_docker_containers_keep_their_names(site, clients):
    host, _, db = site
    with dockerd(host) as docker:
        docker.wait_for_network()
        options = *host.weavemesh("dns-args").stdout.split(), *(f"--dns-option={option}" for option in ONCE)
        docker.start("web", f"--volume={clients}:/clients:ro", *options)
        docker("network", "create", "back")
        docker("network", "connect", "back", "web")
        docker.start("cache", network="back")
        used = {"db": db, "example.com": ANSWER, "cache": docker.endpoint("cache", network="back")["IPAddress"]}

        def look_up(client, name):
            return docker("exec", "web", client, name).stdout

        assert_finds(look_up, used)
        with always_finding(look_up, used):
            host.restart_agent()
        kill_agent(host)
        assert_finds(look_up, used | {"new.example.com": ANSWER})
        host.weavemesh("up")


@pytest.mark.long
def test_nothing_opens_or_leaks_while_the_agent_is_stopped(site):
    host, other, db = site
    host.apply_policy("policies: {closed: {for: app=closed, out: none}}")
    (web, _), (closed, _) = map(host.add_container, ("web", "closed"))
    own = addresses_of(host)[0]
    wait_until(lambda: db in dig(other, "db.mesh.internal", server=own), what="a response to another host")
    host.weavemesh("stop")

    wait_until(lambda: ANSWER in dig(web, "open.example.com"), what="the stand-in")
    assert "timed out" in dig(closed, "secret.example.com")
    assert ANSWER not in dig(other, "secret.example.com", server=own)
    for words in (["secret"], ["secret.Mesh.INTERNAL"], [f"secret.{other.name}"], ["-x", db]):
        assert "timed out" in dig(web, *words), words
    wait_until(lambda: ANSWER in dig(web, "last.example.com"), what="a response")
    wait_until(lambda: "last.example.com" in file_of(other, LOG).read_text(), what="the log")
    assert not [word for word in ("secret", "arpa") if word in file_of(other, LOG).read_text()]


@pytest.mark.long
def test_a_name_that_changed_while_the_agent_was_stopped_follows_its_start(site):
    host, other, db = site
    web = host.add_pod("web")
    other.weavemesh("dns", "add", "moving", db)
    wait_until(lambda: resolve(web, "moving") == [db], what="the name")
    host.weavemesh("stop")
    other.weavemesh("dns", "remove", "moving")
    other.weavemesh("dns", "add", "moving", new := str(other.add_pod("new").ipv4))
    assert resolve(web, "moving") == [db]
    host.weavemesh("up")
    wait_until(lambda: resolve(web, "moving") == [new], what="the new address")
    host.weavemesh("stop")
    assert resolve(web, "moving") == [new]


@pytest.mark.long
def test_an_agent_starts_after_its_stand_in_was_killed_or_is_frozen(site):
    host, _, db = site
    web = host.add_pod("web")
    for signal in ("-KILL", "-STOP"):
        assert resolve(web, "db") == [db]
        host.weavemesh("stop")
        (stand_in,) = host.processes("dns-stand-in")
        host.run("kill", signal, str(stand_in))
        host.weavemesh("up")
        wait_until(lambda: resolve(web, "db") == [db], what="the name")
        wait_until_well(host)
    host.run("kill", "-CONT", str(stand_in))
    take_down(host)


@pytest.mark.long
def test_a_standby_shell_that_was_killed_is_replaced_once_the_run_directory_has_room(lab):
    (host,) = lab.lan("host")
    disks.mount_small_disks(host)
    host.weavemesh("up", "--init")
    web = host.add_pod("web")
    assert resolve(web, "web") == [str(web.ipv4)]

    def kill_shell():
        (shell,) = host.processes("weavemesh-standby")
        host.run("kill", "-9", str(shell))
        return shell

    killed = kill_shell()
    wait_until(lambda: {*host.processes("weavemesh-standby")} - {killed}, what="the next shell")
    host.run("sh", "-c", f"yes >{disks.RUN}/fill", check=False)
    kill_shell()
    wait_until(lambda: not host.processes("weavemesh-standby"), what="the shell's end")
    # This is too much for the last block of the file with the responses.
    for number in range(20):
        resolve(web, f"{number:060}.example")
    wait_until(lambda: not file_of(host, f"{disks.RUN}/dns-responses").exists(), what="the failed write")
    host.run("rm", f"{disks.RUN}/fill")
    wait_until(lambda: host.processes("weavemesh-standby"), what="a new shell")
    wait_until(file_of(host, f"{disks.RUN}/dns-responses").exists, what="the responses")
    kill_agent(host)
    assert resolve(web, "web") == [str(web.ipv4)]


@pytest.mark.long
def test_the_hosts_own_programs_keep_their_names(site):
    host, _, db = site
    with prepared(host), resolved(host, f"DNS={UPSTREAM}", "Cache=no"):
        set_resolvers(host, "127.0.0.53")
        # Only now does the agent have resolvectl in its path.
        host.restart_agent()
        wait_until(lambda: db in dig(host, "db.mesh.internal", server="127.0.0.53"), what="the name on the host")
        host.weavemesh("stop")
        for name, address in (("db.mesh.internal", db), ("new.example.com", ANSWER)):
            assert address in host.run("resolvectl", "query", "-4", name).stdout
        assert host.run("resolvectl", "query", "secret.mesh.internal", check=False).returncode != 0
        assert "secret" not in file_of(site[1], LOG).read_text()
        host.weavemesh("down")
        assert "mesh.internal" not in host.run("resolvectl", "domain").stdout


@pytest.mark.long
def test_resolvers_are_asked_over_tcp_if_the_host_says_so(site):
    host, other, _ = site
    host.write_file("/etc/resolv.conf", f"nameserver {UPSTREAM}\noptions use-vc\n", mode=0o644)
    drop_queries(other)
    web = host.add_pod("web")
    host.weavemesh("stop")
    wait_until(lambda: ANSWER in dig(web, "+notcp", "www.example.com"), what="the stand-in's response")
