"""Commands and arguments that users know from other tools are either accepted or answered with a hint."""

import pytest

from weavemesh.cli.shared.parameters import port
from weavemesh.cli.shared.weavenet import counterpart


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("join host1", "weavemesh up host1"),
        ("join wmi1-abc", "weavemesh up --invitation INVITATION"),
        ("leave", "weavemesh down --leave"),
        ("ping web", "weavemesh check web"),
        ("logs -f", "journalctl -u weavemesh"),
        ("peers", "weavemesh status"),
        ("restart", "weavemesh stop && weavemesh up"),
    ],
)
def test_a_command_of_another_tool_gets_its_counterpart(line, advice):
    assert counterpart(line.split())[0] == advice


def test_a_counterpart_keeps_its_arguments_in_a_shell():
    advice, _ = counterpart(["launch", "--password=a $b", "--state-dir", "/srv/my mesh", "[fd00::1]:6783"])
    assert advice == "weavemesh up --state-dir '/srv/my mesh' '[fd00::1]:6783'"


def test_a_port_can_be_written_as_for_docker():
    assert port("5432") == port("5432/tcp") == port("tcp/5432") != port("5432/udp")
