"""A recorded host whose options come from `weavemesh set`, with the CNI configuration that it has installed."""

import json
import shutil

from tests.released import state
from tests.toolkit.agent import file_of, wait_until_well
from tests.toolkit.containerd import prepare_plugins
from tests.toolkit.lab import Lab

DIRECTORIES = {"etc": "/etc/weavemesh", "state": state.STATE, "cni": "/etc/cni/net.d"}
OPTIONS = ("--ipalloc-range=10.48.0.0/16", "--mtu=1380", "--nickname=stored", "--no-masquerade")


def _host(lab):
    host = lab.machine("configured")
    prepare_plugins(host)
    return host


def view(host):
    """Return what must be the same after an upgrade."""
    return {"set": json.loads(host.weavemesh("set", "--json").stdout), "peers": state.view(host)["peers"]}


def record(folder):
    with Lab() as lab:
        host = _host(lab)
        host.weavemesh("set", *OPTIONS)
        host.weavemesh("up", "--init")
        host.weavemesh("cni", "install")
        wait_until_well(host)
        seen = view(host)
        host.weavemesh("stop")
        for name, path in DIRECTORIES.items():
            shutil.copytree(file_of(host, path), folder / name, ignore=state.NOT_RECORDED)
    state.write_json(folder / "seen.json", seen)


def start(lab, folder):
    """Start the host with the recorded files, and without any option."""
    host = _host(lab)
    host.run("mkdir", "-p", "/etc/cni")
    for name, path in DIRECTORIES.items():
        state.copy(folder / name, file_of(host, path))
    host.weavemesh("up")
    wait_until_well(host)
    return host
