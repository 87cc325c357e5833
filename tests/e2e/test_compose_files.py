"""Unchanged Compose files run on two hosts with `weavemesh compose`, beside projects with the same service names."""

import json
import re
import sys
from pathlib import Path

import pytest
import yaml

from tests.toolkit import dns_upstream
from tests.toolkit.agent import addresses_of, resolve, wait_until_well
from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import running, wait_until
from tests.toolkit.login import HOME, install
from tests.toolkit.mesh_file import apply, found_mesh
from tests.toolkit.resolvers import CLIENTS, build_clients
from weavemesh.containers.docker.internal_networks import may_withhold_queries

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

FILES = Path(__file__).with_name("compose")
OUTSIDE = "192.0.2.3"
SERVER = (FILES / "blog.yaml").read_text().partition("services:")[0]


@pytest.fixture(scope="module")
def dockers(module_lab, tmp_path_factory):
    one, other, outside = module_lab.lan("one", "other", "outside")
    install({one: "192.0.2.1", other: "192.0.2.2"})
    install_compose(one, other)
    clients = tmp_path_factory.mktemp("wm-clients")
    build_clients(clients)
    for machine in (one, other):
        machine.environment["CLIENTS"] = str(clients)
    with (
        dockerd(one) as first,
        dockerd(other) as second,
        running(outside.start(sys.executable, dns_upstream.__file__, OUTSIDE)),
    ):
        found_mesh(one, other)
        yield first, second
        for docker in (first, second):
            docker.machine.run("sh", "-c", "docker ps -aq | xargs -r docker rm -f")


def deploy(dockers, name, *placements, files=None):
    """Copy a project to both hosts, and start these services on each."""
    files = files or {"compose.yaml": (FILES / f"{name}.yaml").read_text(), "password.txt": "hunter2"}
    projects = [ComposeProject(docker, name, files) for docker in dockers]
    for project, services in zip(projects, placements, strict=True):
        project.prepare(*services.split())
        project("up", "--wait")
        assert project.services() == sorted(services.split())
    return projects


def assert_fetches(project, service, host, answer):
    wait_until(lambda: project.fetch(service, host) == answer, what=f"{answer!r} for {service} at {host}")


def follow_advice_on_internal_networks(project, service):
    """Mount a resolv.conf as the guide says, if Docker is old enough to need it. Both commands must ask for that."""

    def advised():
        status = project.docker.machine.weavemesh("status", check=False).stdout
        warnings = json.loads(project.prepare("--json").stdout)["warnings"]
        is_noted = f"{project.name}-{service}-1" in status and "docker.md#internal-networks" in status
        return {is_noted, any(warning["code"] == "internal-dns" for warning in warnings)}

    is_old = may_withhold_queries(project.docker("version", "--format={{.Server.Version}}").stdout)
    assert advised() == {is_old}
    if is_old:
        project.write("resolv.conf", "nameserver 169.254.1.1\nsearch mesh.internal\noptions ndots:2\n")
        document = yaml.safe_load(project.run("cat", "compose.yaml").stdout)
        document["services"][service]["volumes"] = ["./resolv.conf:/etc/resolv.conf:ro"]
        project.write("compose.yaml", yaml.safe_dump(document))
        project("up", "--wait")
        wait_until(lambda: advised() == {False}, what="the end of the advice")


@pytest.fixture(scope="module")
def blog(dockers):
    return deploy(dockers, "blog", "wordpress", "db")


@pytest.fixture(scope="module")
def flask(dockers):
    """Its db runs on the host of blog's wordpress."""
    return deploy(dockers, "flask", "db proxy", "backend")


def test_each_project_finds_its_own_db_and_never_another(dockers, blog, flask):
    def found():
        return {tuple(blog[0].execute("wordpress", client, "db").stdout.split()) for client in CLIENTS}

    assert_fetches(blog[0], "wordpress", "db", "blog db")
    assert_fetches(flask[1], "backend", "db", "flask db")
    wait_until(lambda: found() == {tuple(resolve(dockers[0].machine, "blog-db"))}, what="only its IPv4 address")
    dockers[0].start("db")
    assert blog[0].fetch("wordpress", "db") == "blog db"
    assert "(blog-db-1) is on other" in dockers[0].machine.weavemesh("why", "blog-wordpress", "db").stdout
    blog[1]("stop")
    wait_until(lambda: found() == {()}, what="no address")
    assert (
        "is a service of the project blog"
        in dockers[0].machine.weavemesh("why", "blog-wordpress", "db", check=False).stderr
    )
    blog[1]("down")
    assert found() == {()}
    blog[1]("up", "--wait")
    assert_fetches(blog[0], "wordpress", "db", "blog db")
    assert blog[1].execute("db", "busybox", "hostname", "-i").stdout.split() == resolve(dockers[0].machine, "blog-db")
    dockers[1].machine.ip("link", "set", "eth0", "down")
    try:
        wait_until(lambda: found() == {()}, what="no address while its host is down")
    finally:
        dockers[1].machine.ip("link", "set", "eth0", "up")
    assert_fetches(blog[0], "wordpress", "db", "blog db")
    dockers[0]("rm", "-f", "db")


def test_the_policies_give_the_networks_their_meaning(dockers, blog, flask):
    one, other = (docker.machine for docker in dockers)
    assert_fetches(blog[0], "wordpress", "flask-db", "flask db")
    assert "nothing is isolated yet" in flask[0].prepare().stderr
    one.write_file(f"{HOME}/flask.yaml", flask[0].prepare("--policies").stdout)
    one.weavemesh("apply", f"{HOME}/flask.yaml", "--yes")
    assert "isolated" not in flask[0].prepare().stderr
    printed = {"file": "compose.override.yaml", "project": "flask", "services": ["db", "proxy"], "variable": None}
    assert json.loads(flask[0].prepare("--json").stdout).items() >= printed.items()
    assert "flask" in json.loads(flask[0].prepare("--policies", "--json").stdout)["policies"]
    follow_advice_on_internal_networks(flask[0], "db")
    assert_fetches(flask[0], "proxy", "backend", "flask backend")
    assert_fetches(flask[1], "backend", "db", "flask db")
    assert_fetches(flask[0], "db", "backend", "flask backend")
    for project, service, host in (
        (flask[0], "proxy", "db"),
        (flask[0], "db", "blog-db"),
        (blog[0], "wordpress", "flask-db"),
        (blog[0], "wordpress", "flask-backend"),
    ):
        assert project.fetch(service, host, seconds=1) == "", (service, host)
    for address in (OUTSIDE, addresses_of(other)[0]):
        assert flask[1].execute("backend", "ping", "-c1", "-W10", address).returncode == 0
        assert flask[0].execute("db", "ping", "-c1", "-W1", address).returncode != 0
    assert other.run("busybox", "wget", "-qO-", "192.0.2.1:8003").stdout == "flask proxy\n"
    assert "(healthy)" in flask[0]("ps").stdout
    wait_until_well(one, other)


@pytest.mark.long
def test_host_names_and_a_profile(dockers):
    cache = deploy(dockers, "cache", "nginx web1", "web2 redis")
    vote = deploy(dockers, "vote", "vote db", "worker redis")
    own_name = cache[1].execute("redis", "busybox", "hostname").stdout.strip()
    for host, answer in (
        ("web2", "cache web2"),
        ("second", "cache web2"),
        ("first", "cache web1"),
        (own_name, "cache redis"),
    ):
        assert_fetches(cache[0], "nginx", host, answer)
    assert_fetches(cache[0], "web1", "redis", "cache redis")
    assert_fetches(vote[0], "vote", "redis", "vote redis")
    assert_fetches(vote[1], "worker", "db", "vote db")
    assert "only with `--profile seed`" in " ".join(vote[0].prepare("vote", "db", "seed").stderr.split())
    vote[0]("--profile=seed", "up", "--wait")
    assert vote[0].services() == ["db", "seed", "vote"]
    assert "docker rm vote-db-1" in " ".join(vote[0].prepare("vote").stderr.split())
    cache[0]("logs")
    for project in cache:
        project("down")
        assert project.services() == [] and not [name for name in project.docker.networks() if "cache_weave" in name]


@pytest.mark.long
def test_extends_an_override_aliases_and_a_custom_resolver(dockers):
    main = f"""{SERVER}services:
  app:
    extends: {{file: base.yaml, service: base}}
    env_file: app.env
    dns: {OUTSIDE}
    dns_opt: ["ndots:5", "timeout:3"]
    links: ["store:linked"]
    volumes: ["${{CLIENTS}}:/clients:ro"]
  store:
    <<: *server
    container_name: the-store
    networks:
      default: {{aliases: [sql, sql.corp.example]}}
  probe: {{<<: *server, network_mode: "service:app", command: sleep 3600}}
"""
    files = {
        "compose.yaml": main,
        "base.yaml": f"{SERVER}services:\n  base: {{<<: *server}}\n",
        "compose.override.yml": "services:\n  store: {environment: [ANSWER=overridden]}\n",
        "app.env": "PASSWORD=hunter2\n",
    }
    here, there = (ComposeProject(docker, "misc", files) for docker in dockers)
    for project, services in ((here, ("app", "probe")), (there, ("store",))):
        line = project.prepare(*services).stdout.splitlines()[-1]
        assert line == "COMPOSE_FILE=compose.yaml:compose.override.yml:compose.weavemesh.yaml"
        project.run("sh", "-c", f"echo {line} >.env")
        assert "COMPOSE_FILE" not in project.prepare().stdout
        project("up", "--wait")
        assert project.services() == sorted(services)
    assert here.run("cat", "compose.override.yml").stdout == files["compose.override.yml"]
    assert "hunter2" not in here.run("cat", "compose.weavemesh.yaml").stdout
    for host in ("store", "the-store", "sql", "linked"):
        assert_fetches(here, "app", host, "overridden")
    for client in CLIENTS:
        assert here.execute("app", client, "sql.corp.example").stdout.split() == resolve(there.docker.machine, "sql")
    assert here.fetch("probe", "store") == "overridden"
    assert "(192.0.2.80)" in here.execute("app", "ping", "-c1", "-W1", "example.com").stdout


@pytest.mark.long
def test_a_project_name_numbers_and_the_secrets_of_another_host(dockers):
    text = f"""{SERVER}services:
  "089": {{<<: *server, depends_on: ["1e3"]}}
  "1e3": {{<<: *server, env_file: absent.env}}
"""
    project = ComposeProject(dockers[0], "odd", {"compose.yaml": text})
    if project("version", "--short").stdout.startswith("2."):
        project.run("touch", "absent.env")
    project.prepare("-p", "named", "089")
    assert "project=named" in project.prepare("--policies").stdout
    project.prepare()
    project("up", "--wait")
    assert "named-089-1" in dockers[0]("ps").stdout
    project("down")
    project.run("sh", "-c", "echo 'COMPOSE_PROFILES=*' >.env")
    assert "services of other hosts" in project.prepare(check=False).stderr


@pytest.mark.long
def test_a_project_comes_back_after_the_mesh_was_down(dockers, blog):
    dockers[1].machine.weavemesh("down")
    dockers[1].machine.weavemesh("up")
    assert_fetches(blog[0], "wordpress", "db", "blog db")


def flat(text):
    return " ".join(text.split())


def test_a_service_with_data_does_not_run_twice_unnoticed(dockers, blog):
    def noted():
        statuses = (flat(docker.machine.weavemesh("status", check=False).stdout) for docker in dockers)
        return [re.findall(r"(\w+) of the Compose project blog also runs on (\w+)", status) for status in statuses]

    assert_fetches(blog[0], "wordpress", "db.blog_default", "blog db")
    assert noted() == [[], []] and "also runs" not in blog[1].prepare("--all").stderr
    blog[1].prepare("db")
    dockers[0]("network", "rm", "blog_default")
    blog[0]("-f", "compose.yaml", "up", "--wait", "db")
    wait_until(lambda: noted() == [[("db", "other")], []], what="a note on the database outside the mesh")
    assert "outside the mesh" in flat(dockers[0].machine.weavemesh("status", check=False).stdout)
    refused = blog[0].prepare("--all", check=False)
    assert refused.returncode == 1 and "db also runs on other" in refused.stderr
    assert blog[0]("config", "--services").stdout == "wordpress\n"
    blog[0]("up", "--wait", "db")
    wait_until(lambda: noted() == [[("db", "other")], [("db", "one")]], what="a note on both hosts")
    wait_until_well(*(docker.machine for docker in dockers))
    blog[0].run("sed", "-i", "s|expose: .*|labels: [weavemesh.io/replicated=true]|", "compose.yaml")
    assert "also runs" not in blog[0].prepare("--all").stderr
    blog[0]("up", "--wait")
    wait_until(lambda: len(resolve(dockers[1].machine, "blog-db")) == 2, what="both replicas")
    assert noted() == [[], []]
    blog[0]("rm", "-sf", "db")
    blog[0].prepare("wordpress")


@pytest.mark.long
def test_data_that_stays_behind_is_named_until_it_is_deleted(dockers):
    docker = dockers[0]
    text = f"""{SERVER}services:
  web: {{<<: *server}}
  named: {{<<: *server, volumes: ["data:/data"]}}
  external: {{<<: *server, volumes: ["wm-archive:/data"]}}
  anonymous: {{<<: *server, volumes: [/data]}}
  bound: {{<<: *server, volumes: ["./files:/data"]}}
  empty: {{<<: *server, volumes: ["unused:/data", "./nothing:/files", /cache]}}
volumes: {{data: {{}}, unused: {{}}, wm-archive: {{external: true}}}}
"""
    project = ComposeProject(docker, "left", {"compose.yaml": text})
    with_data = ["anonymous", "bound", "external", "named"]

    def warnings():
        printed = json.loads(project.prepare("web", "--json").stdout)
        return {warning["code"]: warning for warning in printed["warnings"]}

    docker("volume", "create", "wm-archive")
    assert list(warnings()) == ["not-isolated"]
    project.prepare("--all")
    project("up", "--wait")
    for service in with_data:
        project.execute(service, "sh", "-c", "echo value >/data/key")
    project("stop", "named", "anonymous")
    before = warnings()
    assert list(before) == ["data-left", "container-left", "not-isolated"]
    assert before["data-left"]["services"] == with_data
    project.run("sh", "-c", re.search("`(.*)`", before["container-left"]["sentence"])[1])
    project("down")
    after = warnings()
    assert list(after) == ["data-left", "data-unattached", "not-isolated"]
    assert after["data-left"]["services"] == ["bound", "external", "named"]
    anonymous = re.search("[0-9a-f]{64}", before["data-left"]["sentence"])[0]
    assert anonymous in after["data-unattached"]["sentence"]
    docker("volume", "rm", "left_data", "wm-archive", anonymous)
    project.run("rm", "files/key")
    assert list(warnings()) == ["not-isolated"]


@pytest.mark.long
def test_the_notes_cover_files_that_compose_reads(dockers):
    text = f"""{SERVER}include: [db.yaml]
services:
  web: {{<<: *server, env_file: web.env, volumes: [./media:/media, "./shared:/shared:ro"]}}
"""
    database = f"""{SERVER}networks: {{back: {{ipam: {{config: [{{subnet: 172.29.0.0/24}}]}}}}}}
services:
  db:
    <<: *server
    volumes: [./media:/media, "./shared:/shared:ro"]
    networks: {{back: {{ipv4_address: 172.29.0.9}}}}
"""
    files = {"prod.yaml": text, "db.yaml": database, "web.env": "# OLD=172.29.0.9\r\nDB=me:hunter2@172.29.0.9\r\n"}
    project = ComposeProject(dockers[0], "noted", files)
    refusal = flat(project.prepare("-f", "prod.yaml", "web", check=False).stderr)
    assert "noted/media with db" in refusal and "noted/shared" not in refusal
    assert "compose.weavemesh.yaml" not in project.run("ls").stdout
    project.write("prod.yaml", text.replace("env_file:", "labels: [weavemesh.io/replicated=true], env_file:"))
    said = flat(project.prepare("-f", "prod.yaml", "web").stderr)
    assert "172.29.0.9 in DB of web" in said and "hunter2" not in said
    options = re.search(r"use `docker compose (.*?)`", said)[1].split()
    assert project(*options, "config", "--services").stdout == "web\n"


@pytest.mark.long
def test_a_server_that_binds_its_hostname_is_reported(dockers):
    def is_reported():
        return "port-not-published" in dockers[0].machine.weavemesh("status", "--json", check=False).stdout

    command = "sh -c 'exec httpd -f -p $$(busybox hostname -i):80'"
    text = f'{SERVER}services:\n  web: {{<<: *server, ports: ["8006:80"], command: "{command}"}}\n'
    (project,) = deploy(dockers[:1], "bound", "web", files={"compose.yaml": text})
    wait_until(is_reported, what="the closed port")
    project.run("sed", "-i", "s/$$(busybox hostname -i)/0.0.0.0/", "compose.yaml")
    project("up", "--wait")
    wait_until(lambda: dockers[1].machine.run("curl", "192.0.2.1:8006", check=False).stdout, what="the open port")
    assert not is_reported()


@pytest.mark.long
def test_one_host_works_as_before(dockers):
    docker = dockers[0]
    docker.machine.write_file("/etc/resolv.conf", f"nameserver {OUTSIDE}\nsearch office.lan\n", mode=0o644)
    docker("network", "create", "--driver=macvlan", "--opt=parent=eth0", "--subnet=198.51.100.0/24", "wm-lan")
    project = ComposeProject(docker, "same", {"compose.yaml": SERVER + (FILES / "one-host.yaml").read_text()})

    def assert_works():
        for host in ("db", "db.same_back", "same-db-1.same_back"):
            assert_fetches(project, "web", host, "db")
        assert "(172.28.0.9)" in project.execute("web", "ping", "-c1", "-W10", "fixed.same_wired").stdout
        assert "(172.20.0.9)" in project.execute("web", "ping", "-c1", "-W1", "nas").stdout
        assert "02:00:00:00:00:09" in project.execute("web", "ip", "neigh").stdout
        assert dockers[1].machine.run("curl", "-sm30", "192.0.2.1:8005").stdout == "printer\n"
        assert docker("exec", "outsider", "busybox", "wget", "-qO-", "web").stdout == "web\n"

    project("up", "--wait")
    docker.start("outsider", network="same_front")
    assert_works()
    assert project.prepare().stderr.startswith("nothing is isolated yet")
    project("up", "--wait")
    wait_until(lambda: resolve(docker.machine, "same-web"), what="the service in the mesh")
    assert_works()


@pytest.mark.long
def test_an_external_network_that_is_internal_neither_gives_nor_takes_the_route_to_the_outside(dockers):
    text = f"""{SERVER}networks: {{closed: {{name: wm-closed, external: true}}}}
services:
  inner: {{<<: *server, networks: [closed]}}
  outer: {{<<: *server, networks: [closed, default]}}
"""
    refusal = ComposeProject(dockers[0], "walled", {"compose.yaml": text}).prepare(check=False).stderr
    dockers[0].machine.run(*re.search("`(.*)`", flat(refusal))[1].split(), "--internal")
    (project,) = deploy(dockers[:1], "walled", "inner outer", files={"compose.yaml": text})
    assert "network-wm-closed.internal" in project.prepare("--policies").stdout
    wait_until(lambda: resolve(dockers[0].machine, "walled-inner"), what="the service in the mesh")
    assert project.execute("outer", "ping", "-c1", "-W10", OUTSIDE).returncode == 0
    assert project.execute("inner", "ping", "-c1", "-W1", OUTSIDE).returncode != 0
    assert project.execute("outer", "ping", "-c1", "-W10", "inner").returncode == 0


TWO_SERVICES = f"{SERVER}services:\n  web: {{<<: *server}}\n  db: {{<<: *server}}\n"


def running_services(project):
    return sorted(project.run("docker", "compose", "-p", project.name, "ps", "--services").stdout.split())


def skip_override(project):
    """Run Compose without the override, see that nothing starts outside the mesh, and return how to leave the mesh."""
    refused = project("-f", "compose.yaml", "up", "--wait", check=False)
    assert refused.returncode, refused.stderr
    assert not project.docker("ps", "-q", f"--filter=network={project.name}_default").stdout

    def remedy():
        # Compose 5 does not quote the placeholder's label.
        is_quoted = "incorrect label" in refused.stderr
        said = refused.stderr if is_quoted else project.docker.machine.weavemesh("status", check=False).stdout
        return re.search("`(docker network rm .*?)`", flat(said))

    wait_until(remedy, what="the remedy")
    return remedy()[1]


def test_nothing_starts_outside_the_mesh_until_the_override_is_undone(dockers):
    (project,) = deploy(dockers[:1], "closed", "web", files={"compose.yaml": TWO_SERVICES})
    project.write("compose.yaml", f"{TWO_SERVICES}  later: {{<<: *server}}\n")
    assert "run `weavemesh compose` again" in project("up", "--wait", check=False).stderr
    assert project.services() == running_services(project) == ["web"]
    project.prepare("web", "later")
    skip_override(project)
    project("up", "--wait")
    assert running_services(project) == ["later", "web"]
    project("down")
    project("-f", "compose.yaml", "down")
    project.docker("network", "prune", "--force")
    leave = skip_override(project)
    project.run("sh", "-c", f"rm compose.override.yaml && {leave}")
    project("up", "--wait")
    assert running_services(project) == ["db", "later", "web"]
    project("down")


@pytest.mark.long
@pytest.mark.parametrize("then", ["up", "down"])
def test_a_project_that_already_runs_is_closed_once_it_has_left_its_bridge(dockers, then):
    docker = dockers[0]
    project = ComposeProject(docker, f"moved-{then}", {"compose.yaml": TWO_SERVICES})
    project("up", "--wait")
    project.prepare()
    project("restart")
    assert running_services(project) == ["db", "web"]
    project(*{"up": ("up", "--wait"), "down": ("down",)}[then])
    wait_until(lambda: not [name for name in docker.networks() if name.endswith("-next")], what="the placeholder")
    skip_override(project)
    project("-f", "compose.yaml", "down")


@pytest.mark.long
def test_a_stopped_project_is_closed_at_once_and_gets_its_bridge_back_when_it_needs_it(dockers):
    project = ComposeProject(dockers[0], "paused", {"compose.yaml": TWO_SERVICES})
    project("up", "--wait")
    project("stop")
    project.prepare()
    skip_override(project)
    project("up", "--wait")
    project.write("compose.yaml", f"{TWO_SERVICES}networks: {{default: {{attachable: true}}}}\n")
    project.prepare()
    project("up", "--wait")
    assert dockers[0].endpoint("paused-web-1", network="paused_default")["IPAddress"]
    project("down")


@pytest.mark.long
def test_a_service_with_a_network_mode_is_named_on_one_host_and_in_the_policies(dockers):
    text = f"""{SERVER}services:
  web: {{<<: *server, network_mode: bridge}}
  probe: {{<<: *server, network_mode: host}}
"""
    project = ComposeProject(dockers[0], "modes", {"compose.yaml": text})
    policies = project.prepare("--policies")
    for said in (project.prepare().stderr, policies.stderr):
        assert "(probe and web) have `network_mode`" in flat(said)
    assert "do not apply to them: probe, web" in policies.stdout


def test_a_wildcard_for_a_search_domain_captures_no_other_name(dockers):
    docker, host = dockers[0], dockers[0].machine
    host.write_file("/etc/resolv.conf", f"nameserver {OUTSIDE}\nsearch home.example.com\n", mode=0o644)
    text = f"""{SERVER}networks: {{default: {{attachable: true}}}}
services:
  app: {{<<: *server, volumes: ["${{CLIENTS}}:/clients:ro"]}}
  db: {{<<: *server}}
"""
    (project,) = deploy(dockers[:1], "home", "app", files={"compose.yaml": text})
    docker.start("neighbour", network="home_default")
    neighbour, proxy = docker.endpoint("neighbour", network="home_default")["IPAddress"], "172.20.0.80"

    def found(name):
        printed = (docker("exec", "home-app-1", client, name, check=False).stdout for client in CLIENTS)
        return {tuple(set(addresses.split())) for addresses in printed}

    def assert_found():
        for name, addresses in {
            "example.com": ("192.0.2.80",),
            "www.absent.example": (),
            "neighbour": (neighbour,),
            "db": (),
            "wiki.home.example.com": (proxy,),
            "api.test.home.example.com": (proxy,),
        }.items():
            assert found(name) == {addresses}, name

    apply(host, f'names: {{"*.home.example.com": {proxy}}}', "--yes")
    wait_until(lambda: found("wiki") == {(proxy,)}, what="the wildcard")
    assert_found()
    host.weavemesh("stop")
    assert found("example.com") == {("192.0.2.80",)}
    host.weavemesh("up")
    assert_found()
    project.prepare()
    assert "home.example.com" not in project.run("cat", "compose.override.yaml").stdout
    docker("rm", "-f", "neighbour")
    project("down")
