"""A benchmark that fails keeps the logs of its agents."""

import pytest

from tests.bench.agent_logs import foreground_log, lab_keeping_logs

pytestmark = pytest.mark.root


def test_logs_outlast_the_machines_of_a_failed_benchmark(tmp_path):
    with pytest.raises(SystemExit), lab_keeping_logs(tmp_path) as lab:
        foreground_log(lab.machine("one")).write_text("event=agent-started\n")
        raise SystemExit("FAILED")
    assert {log.name: log.read_text() for log in tmp_path.glob("*/*")} == {"one.log": "event=agent-started\n"}
