"""`weavemesh rotate-key` with a simulated agent."""

from tests.unit.weavemesh import program
from weavemesh.cli.main import main


def test_the_answer_of_the_agent_is_printed(tmp_path, capsys):
    with program.running(tmp_path):
        assert main(["rotate-key", "--run-dir", str(tmp_path / "run")]) == 0
    assert capsys.readouterr().out == "the key is another one\n"
