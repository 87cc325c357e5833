"""A real HTTP proxy for tests: Debian's tinyproxy."""

from collections.abc import Sequence

from tests.toolkit.lab import Machine, wait_until

PORT = 3128


def start_proxy(machine: Machine, *, ports: Sequence[int] = (443,), login: tuple[str, str] | None = None) -> None:
    """Run a proxy that allows CONNECT to these ports, for this user and password. It ends with the machine."""
    lines = [f"Port {PORT}", "Timeout 600", 'LogFile "/run/wm-proxy.log"', *(f"ConnectPort {port}" for port in ports)]
    lines += [f"BasicAuth {' '.join(login)}"] if login else []
    machine.write_file("/etc/wm-proxy.conf", "\n".join(lines) + "\n")
    machine.run("sh", "-c", "tinyproxy -c /etc/wm-proxy.conf >/dev/null 2>&1")
    wait_until(lambda: machine.run("ss", "-Hltn", f"sport = :{PORT}").stdout, what="the proxy")
