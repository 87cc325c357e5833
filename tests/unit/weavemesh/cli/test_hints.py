"""Commands and arguments that users know from other tools are either accepted or answered with a hint."""

import re
import shlex
import socket

import pytest

from tests.toolkit.printed_commands import faults_in
from weavemesh.cli import kubectl
from weavemesh.cli.main import main
from weavemesh.cli.shared.parameters import port
from weavemesh.credentials.cluster_secret import ClusterSecret

INVITATION = "wmi1-" + "abcdefg234" * 12
SECRET = ClusterSecret.generate().text()


@pytest.fixture
def answer(plain_host, capsys):
    """Run a line that must fail and change nothing, and return its error."""

    def run(line):
        assert main(shlex.split(line)) != 0
        assert plain_host.pid is None and not plain_host.file.exists()
        printed = capsys.readouterr()
        assert printed.out == ""
        return printed.err

    return run


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("join host1", "weavemesh up host1"),
        ("join wmi1-abc", "weavemesh up --invitation INVITATION"),
        ("leave", "weavemesh down --leave"),
        ("ping -c 3 web", "weavemesh check web"),
        ("logs -f", "journalctl -u weavemesh"),
        ("peers", "weavemesh status"),
        ("restart", "weavemesh stop && weavemesh up"),
        ("restart weavemesh.service", "weavemesh stop && weavemesh up"),
        ("--on host2 restart", "weavemesh stop --on host2 && weavemesh up --on host2"),
        ("enable --now weavemesh", "weavemesh up --enable"),
        ("disable --now", "systemctl disable --now weavemesh"),
        ("up -d --hostname=web --authkey tskey-1", "weavemesh up --nickname=web --invitation INVITATION"),
        ("up --proxy http://proxy:3128 -d", "weavemesh up --proxy http://proxy:3128"),
        ("up mtu=1380", "weavemesh up --mtu=1380"),
        ("up --no-dns false host1", "weavemesh up host1"),
        ("down wg0", "weavemesh down"),
        ("unset mtu", "weavemesh set --unset mtu"),
        ("set WEAVEMESH_MTU=1380", "weavemesh set --mtu=1380"),
        ("set -mtu 1380 --log_level debug", "weavemesh set --mtu 1380 --log-level debug"),
        ("set no-dns", "weavemesh set --no-dns"),
        ("set --no-dns=false", "weavemesh set --unset no-dns"),
        ("set --unset mtu no-dns", "weavemesh set --unset mtu --unset no-dns"),
        ("set --interface eth99", "weavemesh set --advertise ADDRESS"),
        ("set --iface=lo --mtu 1380", "weavemesh set --advertise 127.0.0.1 --mtu 1380"),
        ("--on host2 set --iface lo", "weavemesh set --advertise ADDRESS --on host2"),
        ("compose up -d", "weavemesh compose"),
        ("compose -f a.yaml up -d", "weavemesh compose -f a.yaml"),
        ("compose down -v", "docker compose down -v"),
        ("why host3 web:80", "weavemesh why host3 web 80"),
        ("why web 239.1.1.1:5000", "weavemesh why web 239.1.1.1 udp/5000"),
        ("why web [ff05::1234]:53", "weavemesh why web ff05::1234 udp/53"),
        ("why host3 [fd00::1]:53/udp", "weavemesh why host3 fd00::1 53/udp"),
        ("why host3 https://example.com/a", "weavemesh why host3 example.com 443"),
        ("why host3 to web tcp 80", "weavemesh why host3 web tcp/80"),
        ("check web:80", "weavemesh why CLIENT web 80"),
        ("get pods -A -o wide", "weavemesh ps --all"),
        ("status -o json", "weavemesh status --json"),
        ("status host3", "weavemesh why host3"),
        ("diff -f mesh.yaml", "weavemesh apply --dry-run -f mesh.yaml"),
        ("apply --dry-run=client mesh.yaml", "weavemesh apply --dry-run mesh.yaml"),
        ("--run-dir /run/a status", "weavemesh status --run-dir /run/a"),
        ("devices rm phone", "weavemesh device remove phone"),
        ("route add 172.20.0.0/24 via host3", "weavemesh route add 172.20.0.0/24 --via host3"),
        ("dns add 192.168.1.9 printer", "weavemesh dns add printer 192.168.1.9"),
        ("flows web -f", "weavemesh flows --pod web --follow"),
        ("capture -i web -w 'a b.pcap'", "weavemesh capture web > 'a b.pcap'"),
        ("reset help", "weavemesh reset --help"),
        (
            "launch '--password=a $b' --state-dir '/srv/my mesh' '[fd00::1]:6783'",
            "weavemesh up --state-dir '/srv/my mesh' '[fd00::1]:6783'",
        ),
    ],
)
def test_a_slip_is_answered_with_the_command_that_was_meant(answer, line, meant):
    assert answer(line).endswith(f"; type `{meant}`\n")


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("compose up -d", "`docker compose up -d`"),
        ("restart", "keeps the stored options"),
        ("up --advertise-routes 172.20.0.0/24", "`weavemesh route add"),
        ("up ./wg0.conf", "`weavemesh device add NAME`"),
        ("expose 80", "`docker run -p`"),
        ("device", "add, list or remove"),
        ("route add 172.20.0.0/24", "--via is missing"),
        ("set mtu", "--mtu needs a value"),
        ("join --speed 3", "`weavemesh up` has no option --speed"),
        ("--on host2 logs", "`journalctl -u weavemesh` on that host"),
    ],
)
def test_a_slip_without_one_right_command_is_explained(answer, line, said):
    error = answer(line)
    assert said in error
    assert faults_in(error) == []


@pytest.mark.parametrize("line", ["stop web", "down host3", "reset host3", "rm host3", "install", "unset", "down -v"])
def test_no_guess_offers_a_command_that_removes_something(answer, line):
    assert not re.search(r"(type|mean) `(weavemesh )?(stop|down|reset|uninstall|rmpeer)", answer(line))


@pytest.mark.parametrize(
    "line",
    [
        *("{}", "join {}", "join --token {} host1", "invite {}", "status {}", "help {}", "secret {}", "dns {}"),
        *("secret rotate {}", "up --invitation {} -d", "up --secret={}", "set nickname {} -x", "apply {}", "logs {}"),
    ],
)
@pytest.mark.parametrize("secret", [INVITATION, SECRET, SECRET[:-12]], ids=["invitation", "secret", "cut"])
def test_no_answer_repeats_a_secret(answer, line, secret):
    assert secret[8:24] not in answer(line.format(secret))


@pytest.mark.parametrize(
    "line",
    [
        *(
            "secret hunter2",
            "secret rotate hunter2",
            "set password hunter2",
            "up password=hunter2",
            "up --setup-key hunter2",
        ),
        *("up --invitation hunter2 -d", "up --invitation=hunter2 -d", "up -d --proxy me:hunter2@proxy:3128"),
    ],
)
def test_no_answer_repeats_a_password(answer, line):
    assert "hunter2" not in answer(line)


def test_an_unrelated_failure_keeps_its_own_error(answer):
    assert "no weavemesh agent runs here" in answer("why host3 fd00::1:80")


def test_the_plugin_offers_only_its_own_commands(capsys):
    assert kubectl.main(["-n", "mesh", "get", "pods"]) == 2
    assert capsys.readouterr().err.endswith("type `kubectl weavemesh ps --all -n mesh`\n")
    for word in ("restart", "logs", "logout"):
        assert kubectl.main([word]) == 2
        assert "has no command" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["apply", "policy apply"])
@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("compose.yaml", "name: shop\nservices:\n  web: {image: '${IMAGE}'}\n", "run `weavemesh compose` "),
        ("shop.yml", "services:\n  web: {ports: !reset []}\n", "run `weavemesh compose -f shop.yml` "),
        ("wg0.conf", "[Interface]\nPrivateKey = hunter2\n", "`weavemesh device add NAME`"),
    ],
)
def test_apply_recognizes_the_file_of_another_tool(answer, tmp_path, command, name, text, said):
    (tmp_path / name).write_text(text)
    assert said in answer(f"{command} {name}")


@pytest.mark.parametrize(("word", "meant"), [("wg0", "weavemesh up"), ("init", "weavemesh up --init")])
def test_up_does_not_store_a_mistaken_word_as_a_host(plain_host, answer, monkeypatch, word, meant):
    def unknown(*_):
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert f"type `{meant}`" in answer(f"up {word}")
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [])
    plain_host.run("up", word)
    assert plain_host.config.targets == (f"{word}:6783",)


@pytest.mark.parametrize(
    ("line", "stored"),
    [
        ("mtu 1380", "mtu 1380"),
        ("mtu=1380", "mtu 1380"),
        ("no-dns yes mtu 1380", "no-dns yes"),
        ("--nickname mtu", "nickname mtu"),
        ("advertise 192.0.2.1 192.0.2.2 mtu 1380", "192.0.2.1 192.0.2.2"),
    ],
)
def test_set_reads_options_as_it_lists_them(plain_host, line, stored):
    plain_host.run("set", *line.split())
    assert stored in plain_host.run("set")


@pytest.mark.parametrize("line", ["--unset --no-dns", "no-dns no"])
def test_set_removes_an_option_as_it_prints_it(plain_host, line):
    plain_host.run("set", "--no-dns")
    assert "removed --no-dns" in plain_host.run("set", *line.split())
    assert "no option is set" in plain_host.run("set")


def test_a_port_can_be_written_as_for_docker():
    assert port("5432") == port("5432/tcp") == port("tcp/5432") != port("5432/udp")
