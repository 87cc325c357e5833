"""The agent finds what a host uses, and a new mesh gets a range that overlaps none of it."""

from ipaddress import ip_network

import pytest

from weavemesh.access.overlap.first_start import free_range
from weavemesh.linux import tcp_sockets, time_servers


@pytest.mark.parametrize(
    ("used", "free"),
    [
        ("10.40.1.2", "10.112.0.0/12"),
        ("10.40.0.0/16 10.114.0.0/20 fd00::/8", "10.48.0.0/12"),
        ("10.0.0.0/8", "100.80.0.0/12"),
        ("10.0.0.0/8 100.101.102.103", "198.18.0.0/15"),
        ("10.0.0.0/8 100.64.0.0/10 198.18.0.1", None),
    ],
)
def test_the_first_free_candidate_is_picked(used, free):
    assert free_range(dict.fromkeys(map(ip_network, used.split()), "")) == (free and ip_network(free))


def test_time_servers_are_read_from_each_daemons_files(tmp_path):
    for name, text in {
        "etc/chrony/chrony.conf": "# server 10.0.0.1\npool ntp.example iburst\n  server 10.33.0.123 prefer\n",
        "run/chrony-dhcp/eth0.sources": "server 10.33.0.124\n",
        "etc/systemd/timesyncd.conf": "[Time]\n#NTP=\nNTP=10.33.0.125 fd00::1\nFallbackNTP=10.0.0.2\n",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert set(time_servers.read(tmp_path)) == {"ntp.example", "10.33.0.123", "10.33.0.124", "10.33.0.125", "fd00::1"}


def test_ssh_ports_are_read_from_sshd_and_its_socket_unit(tmp_path):
    for name, text in {
        "ssh/sshd_config": "#Port 23\nPort 2201\nListenAddress 10.0.0.1\nListenAddress [fd00::1]:2202\nPort 99999\n",
        "ssh/sshd_config.d/own.conf": "  listenaddress=10.0.0.1:2203\nListenAddress fd00::24\n",
        "systemd/system/ssh.socket.d/port.conf": "ListenStream=\nListenStream=2204\nListenStream=10.0.0.1:2205\n",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert tcp_sockets.ssh_ports({}, etc=tmp_path) == {22, 2201, 2202, 2203, 2204, 2205}
