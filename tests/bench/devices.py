"""Laptops and phones, as root: python -m tests.bench.devices idle|throughput

- `idle`: the CPU time of an agent with 200 devices that do not connect, and of one without any at the same time.
- `throughput`: from a device to a pod on another host, in turns with two tunnels set up by hand (see `throughput`).
"""

import base64
import os
import sys
import time

from tests.bench import throughput as bench
from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.flooding_member import Usage
from tests.toolkit.device import bring_up_device
from weavemesh.access.devices.requests import ADD_DEVICE, MTU, AddDeviceRequest

IDLE_S = 240


def idle(lab):
    machines = lab.lan("one", "other")
    bench.set_up_weavemesh(machines)
    agent = machines[0].agent
    for number in range(200):
        agent.ask(ADD_DEVICE, AddDeviceRequest(name=f"d{number}", public_key=base64.b64encode(os.urandom(32)).decode()))
    agents = [(machine, machine.status()["agent"]["pid"]) for machine in machines]
    time.sleep(30)
    usages = [Usage([agent]) for agent in agents]
    time.sleep(IDLE_S)
    print("of a core, with 200 devices and without:", *(f"{usage.load():.2%}" for usage in usages))


def throughput(lab):
    one, other, laptop, manual = lab.lan("one", "other", "laptop", "manual")
    ours, (_, hand) = bench.set_up_weavemesh((one, other)), bench.set_up_by_hand((one, other))
    bring_up_device(laptop, one.weavemesh("device", "add", "laptop", "--no-dns").stdout)
    keys = {machine: bench.run(["wg", "genkey"]) for machine in (one, manual)}
    for machine, peer, interface, rest in (
        (one, manual, "ListenPort=51821", "AllowedIPs=172.30.0.9/32"),
        (manual, one, "Address=172.30.0.9/32", "AllowedIPs=172.30.1.0/24\nEndpoint=192.0.2.1:51821"),
    ):
        own, public = f"PrivateKey={keys[machine]}MTU={MTU}", bench.run(["wg", "pubkey"], keys[peer])
        bring_up_device(machine, f"[Interface]\n{own}\n{interface}\n[Peer]\nPublicKey={public}{rest}\n")
    ours.source, hand.source = bench.namespace_of(laptop), bench.namespace_of(manual)
    print("throughput, of that by hand:", bench.compare(ours, hand))


if __name__ == "__main__":
    with lab_keeping_logs() as own_lab:
        {"idle": idle, "throughput": throughput}[sys.argv[1]](own_lab)
