"""Runs etcd, PostgreSQL and nginx in containers. Their data is in memory, so that no disk causes a stall."""

import json
from pathlib import Path

from tests.bench.apps.containers import add_container, inside
from tests.toolkit.agent import file_of
from tests.toolkit.lab import wait_until
from tests.toolkit.nginx import nginx

_ETCD_LOG = "/run/wm-etcd.log"


def postgres_program(name):
    return max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).with_name(name)


def start_postgres(host):
    container, data = add_container(host, "wm-db", app="db"), "/run/wm-db"
    as_user = inside(container, "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")
    host.run("install", "-d", "-o", "postgres", data)
    host.run(*as_user, str(postgres_program("initdb")), "--no-sync", data)
    host.write_file(f"{data}/pg_hba.conf", "host all all all trust\n", mode=0o644)
    # By default, a killed server would leave files in the real host's /dev/shm.
    settings = "--listen_addresses=*", "--unix_socket_directories=", "--dynamic_shared_memory_type=mmap"
    host.start(*as_user, str(postgres_program("postgres")), "-D", data, *settings)
    initialize = *as_user, str(postgres_program("pgbench")), "-i", "-h", "127.0.0.1"
    wait_until(lambda: host.run(*initialize, check=False).returncode == 0, what="PostgreSQL")


def running_nginx(host):
    """Return a context manager that runs nginx. Each response is the serial number of its connection."""
    server = "listen 80; listen [::]:80; keepalive_requests 1000000; return 200 $connection;"
    return nginx(add_container(host, "wm-web", app="web"), server)


class Etcd:
    """A cluster with one member on each host, and the default election timeout of one second."""

    def __init__(self, hosts):
        self.members = [add_container(host, f"wm-etcd{number}", app="etcd") for number, host in enumerate(hosts, 1)]
        cluster = ",".join(f"{member.name}=http://{member.name}:2380" for member in self.members)
        for member in self.members:
            options = (
                f"--name={member.name} --data-dir=/run/wm-etcd --logger=zap --log-outputs={_ETCD_LOG} "
                f"--listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://{member.name}:2380 "
                f"--listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://{member.name}:2379 "
                f"--initial-cluster={cluster}"
            )
            member.machine.start(*inside(member, "etcd", *options.split()))
        wait_until(self._is_healthy, what="a healthy etcd cluster")

    def term(self):
        """Return the highest Raft term. Each election increases it."""
        answers = (self._ask(member, "status") for member in self.members)
        return max(json.loads(answer.stdout)[0]["Status"]["raftTerm"] for answer in answers)

    def lost_streams(self):
        """Count how often a member has lost an established connection to another. Both ends may count it."""
        logs = (file_of(member.machine, _ETCD_LOG).read_text() for member in self.members)
        return sum(log.count("lost TCP streaming connection") for log in logs)

    def _is_healthy(self):
        return all(self._ask(member, "health", check=False).returncode == 0 for member in self.members)

    @staticmethod
    def _ask(member, subject, *, check=True):
        return member.machine.run(*inside(member, "etcdctl", "endpoint", subject, "-w", "json"), check=check)
