"""A host whose only way out is an HTTP proxy joins with an invitation, and gets tunnels through port 443."""

import shlex

import pytest

from tests.toolkit.agent import addresses_of, log_lines, wait_for_code, wait_until_well
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.nat import Internet, block_udp
from tests.toolkit.proxy import PORT, start_proxy

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

PASSWORD = "correct-horse-battery"
PASSWORD_FILE = "/etc/weavemesh/proxy-password"
REJECT_CLIENTS = f"""table inet wmdead {{
    chain input {{ type filter hook input priority 0; tcp dport {PORT} reject with tcp reset; }}
}}"""


class ProxiedOffice:
    """A public hub at port 443, and a host in an office that reaches only the proxy."""

    def __init__(self, lab):
        self.internet = internet = Internet(lab)
        self.hub, self.proxy = internet.public("hub"), internet.public("proxy")
        site = internet.site("firewall", "symmetric")
        self.office = internet.host("office", site)
        block_udp(site.router, tcp_only_to=internet.address(self.proxy))
        self.address = f"{internet.address(self.proxy)}:{PORT}"
        self.url = f"http://anne@{self.address}"
        # Only the proxy can resolve the hub's name.
        self.proxy.run("sh", "-c", f"echo {internet.address(self.hub)} hub.example.org >>/etc/hosts")
        start_proxy(self.proxy, login=("anne", PASSWORD))
        self.hub.weavemesh("up", "--init", "--port", "443")

    def join(self, *options, endpoint="hub.example.org:443", password=PASSWORD):
        words = shlex.split(self.hub.weavemesh("invite", "--endpoint", endpoint).stdout.strip().splitlines()[-1])
        command = [str(BIN / "weavemesh"), *words[words.index("up") :], *options]
        return self.office.run(*command, check=False, env={"WEAVEMESH_PROXY_PASSWORD": password})


@pytest.fixture
def company(lab):
    return ProxiedOffice(lab)


def test_a_host_joins_through_the_proxy_and_keeps_it(company):
    office = company.office
    joined = company.join("--proxy", company.url)
    assert joined.returncode == 0, joined.stderr
    hub_address = addresses_of(company.hub)[0]
    wait_until(lambda: office.answers(hub_address, seconds=1), what="a ping through the proxy")
    assert "open UDP port 443" in wait_for_code(office, "udp-blocked")["remedy"]

    office.weavemesh("stop")
    refused = office.weavemesh("up", check=False)
    assert refused.returncode == 2 and f"no password in {PASSWORD_FILE}" in refused.stderr
    office.write_file(PASSWORD_FILE, f"\ufeff{PASSWORD}\r\n")
    assert f"--proxy={company.url}" in office.weavemesh("up", "--expect-tcp").stderr
    wait_until(lambda: office.answers(hub_address, seconds=1), what="a ping after the restart")
    wait_until_well(office, company.hub)
    assert PASSWORD not in office.weavemesh("report").stdout + "".join(log_lines(office))
    assert office.run("grep", "-rl", PASSWORD, "/var/lib/weavemesh", "/run/weavemesh", check=False).stdout == ""

    company.proxy.run("nft", "-f", "-", stdin=REJECT_CLIENTS)
    wait_until(lambda: "check --proxy" in office.weavemesh("status", check=False).stdout, what="the proxy's failure")
    company.proxy.run("nft", "delete", "table", "inet", "wmdead")

    office.weavemesh("stop")
    office.write_file(PASSWORD_FILE, "outdated")
    office.weavemesh("up")
    wait_until(
        lambda: "rejects the password of anne" in office.weavemesh("status", check=False).stdout, what="the cause"
    )


def test_each_refusal_of_the_proxy_has_its_cause(company):
    def error(*options, **changes):
        result = company.join(*options, **changes)
        assert result.returncode != 0 and PASSWORD not in result.stdout + result.stderr
        return " ".join(result.stderr.split())

    assert "requires a user and a password (407" in error("--proxy", company.address)
    assert "rejects the password of anne" in error("--proxy", company.url, password="wrong")
    assert "would be visible" in error("--proxy", f"http://anne:{PASSWORD}@{company.address}")
    assert "run `weavemesh set --port 443` on that host" in error(
        "--proxy", company.url, endpoint="hub.example.org:6783"
    )
    assert "no connection to the proxy" in error("--proxy", company.url.replace(str(PORT), "3129"))

    # An inspecting proxy ends TLS itself, with a certificate of its own.
    files = ("-key", "/run/wm.key", "-cert", "/run/wm.crt")
    company.proxy.run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ed25519",
        "-nodes",
        "-subj",
        "/CN=hub.example.org",
        "-keyout",
        files[1],
        "-out",
        files[3],
    )
    with running(company.proxy.start("openssl", "s_server", "-www", "-accept", "443", *files)):
        wait_until(lambda: company.proxy.run("ss", "-Hltn", "sport = :443").stdout, what="the TLS server")
        company.proxy.run("sed", "-i", "s/.* hub.example.org/127.0.0.1 hub.example.org/", "/etc/hosts")
        intercepted = error("--proxy", company.url)
    assert "intercepts TLS" in intercepted and "exempted from TLS inspection" in intercepted


@pytest.mark.parametrize(("dead", "survivor"), [("hub", "office"), ("office", "hub")])
def test_the_proxy_does_not_keep_a_dead_host_reachable(lab, company, dead, survivor):
    dead, survivor = getattr(company, dead), getattr(company, survivor)
    assert company.join("--proxy", company.url).returncode == 0
    lab.power_off(dead)

    def timeouts():
        return [line for line in log_lines(survivor) if "event=link-closed" in line and "nothing heard" in line]

    assert "its host is up" not in wait_until(timeouts, what="the end of the link")[-1]
