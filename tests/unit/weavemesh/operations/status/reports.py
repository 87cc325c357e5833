"""Builds a status report from the sample data, with selected sections replaced."""

from tests.unit.weavemesh import sample
from weavemesh.operations.status.diagnose import Snapshot, diagnose


def report_of(findings=(), **parts):
    usual = {"agent": sample.agent_status(), "router": sample.router(), "peers": sample.peers(), "ipam": sample.ipam()}
    state = Snapshot(
        generated_at=0.0, datapath="kernel", secret_fingerprint="k3jd9sl2", pods=sample.pods(), **usual | parts
    )
    return diagnose(state, findings)
