"""`weavemesh connect` and `weavemesh forget` with a simulated agent."""

from tests.unit.weavemesh import program
from weavemesh.cli.main import main


def test_hosts_are_added_and_removed(tmp_path, capsys):
    where = ["--run-dir", str(tmp_path / "run")]
    with program.running(tmp_path):
        assert main(["connect", "Host3", "host4:7", *where]) == 0
        assert capsys.readouterr().out == "connecting to host3:6783\nconnecting to host4:7\n"
        assert main(["connect", "host3", *where]) == 0
        assert capsys.readouterr().out == "already connecting to host3:6783\n"
        assert main(["forget", "host3", *where]) == 0
        assert capsys.readouterr().out == "host3:6783 is forgotten\n"
        assert main(["forget", "host3", *where]) == 0
        assert capsys.readouterr().out == "not connecting to host3:6783\n"
        assert main(["connect", "--replace", "host5", "--json", *where]) == 0
        assert capsys.readouterr().out == '{\n  "sentences": [\n    "connecting to host5:6783"\n  ]\n}\n'
        assert main(["connect", "refused", *where]) == 1
        assert capsys.readouterr().err == "weavemesh: refused:6783 is refused; name another\n"


def test_a_wrong_host_is_reported_even_if_no_agent_runs(tmp_path, capsys):
    assert main(["connect", "host3:x", "--run-dir", str(tmp_path)]) == 2
    assert main(["forget", "host3", "--run-dir", str(tmp_path)]) == 3
    assert len(capsys.readouterr().err.splitlines()) == 2
