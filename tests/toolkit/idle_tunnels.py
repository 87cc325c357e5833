"""Agents whose idle tunnels are probed as rarely as among a thousand hosts, so that no regular probe helps a test."""

_HOOK = """
from weavemesh.mesh.connectivity.probing import probe_schedule

probe_schedule.ONLY_IDLE_TUNNEL_INTERVAL_S = 4000.0
"""


def probe_rarely(folder, *machines):
    """Call this before the agents start."""
    (folder / "sitecustomize.py").write_text(_HOOK)
    for machine in machines:
        machine.environment["PYTHONPATH"] = str(folder)
