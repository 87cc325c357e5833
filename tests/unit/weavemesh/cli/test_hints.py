"""A wrong command line says what is wrong, changes nothing, and repeats no secret."""

import shlex
import socket

import pytest

from tests.toolkit.printed_commands import faults_in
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
    ("line", "said"),
    [
        ("up --no-dns false host1", "--no-dns takes no value"),
        ("set --no-dns=false", "--no-dns takes no value"),
        ("stop web", "`weavemesh stop` takes only options"),
        ("device", "add, list, remove or set"),
        ("route add 172.20.0.0/24", "--via is missing"),
        ("set --mtu", "--mtu needs a value"),
        ("up --speed 3", "`weavemesh up` has no option --speed"),
    ],
)
def test_a_usage_error_names_its_cause(answer, line, said):
    error = answer(line)
    assert said in error
    assert faults_in(error) == []


@pytest.mark.parametrize("word", ["restart", "unset"])
def test_reset_is_not_suggested_for_a_harmless_word(answer, word):
    assert "`reset`" not in answer(word)


@pytest.mark.parametrize(
    "line",
    [
        *("{}", "join {}", "join --token {} host1", "invite {}", "status {}", "help {}", "secret {}", "dns {}"),
        *("secret rotate {}", "up --invitation {} -d", "up --secret={}", "set nickname {} -x", "apply {}", "logs {}"),
        *("up secret={}", "connect {}", "status --{}", "--on {} zzz", "set --mtu {}"),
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
