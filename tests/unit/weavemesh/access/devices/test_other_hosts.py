"""Each host lists the devices of the others, whatever their release and state."""

import secrets
import time
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from tests.unit.weavemesh.directory_host import FAR, LIAR, OTHER, Host
from weavemesh.access.devices.expiry import Expiry
from weavemesh.access.devices.other_hosts import ATTACHMENT, OtherHosts
from weavemesh.access.devices.requests import DEVICES_MAX
from weavemesh.access.devices.saved import Device
from weavemesh.mesh.directory import document, presence
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry

LATER = int(time.time()) + 10**6


def device(address: IPv4Address, expires_at, **labels):
    expiry = Expiry(not_before=0, at=expires_at)
    return Device(address=address, public_key=None, preshared_key=None, labels=labels, networks=(), expiry=expiry)


def attachment_for(devices, *, now=10):
    attached = {}
    directory = SimpleNamespace(attach=attached.__setitem__, extras_changed=SimpleNamespace(watch=id))
    OtherHosts(directory).publish(devices, now=now)
    return attached[ATTACHMENT]


def entry(name, address, **labels):
    return Entry(address, name, "container", labels={DEVICE_LABEL: "true", **labels})


@pytest.mark.parametrize("is_up", [True, False])
async def test_devices_are_listed_with_their_host_labels_and_expiry(tmp_path, monkeypatch, is_up):
    monkeypatch.setattr(presence.Presence, "is_up", lambda *_: is_up)
    host = Host(tmp_path)

    def say(peer, entries, attachment):
        host.say_bytes(peer, document.encode(entries, document.pack_rest(b"", {ATTACHMENT: attachment}))[0])

    async def scenario(directory, _pool):
        others = OtherHosts(directory)

        async def listed(*, only_expired=False):
            statuses = await others.devices(only_expired=only_expired)
            assert all(
                (status.peer, status.is_local, status.is_host_up) == (OTHER, False, is_up) for status in statuses
            )
            return {status.name: (status.labels, status.expires_at, status.is_expired) for status in statuses}

        entries = [entry("bob", FAR, role="admin"), entry("stale", FAR + 1), Entry(FAR + 9, "web", "container")]
        # A host with 0.7.0 has no attachment.
        host.say(OTHER, *entries)
        assert await listed() == {"bob": ({"role": "admin"}, None, False), "stale": ({}, None, False)}
        # The agent has stopped before `stale` expired.
        devices = {"bob": device(FAR, LATER), "stale": device(FAR + 1, 20), "gone": device(FAR + 2, 5, role="guest")}
        say(OTHER, entries, attachment_for(devices))
        expired = {"stale": ({}, 20, True), "gone": ({"role": "guest"}, 5, True)}
        for wrong in (attachment_for({"foreign": device(FAR + 3, 5)}), b"\xc1"):
            say(LIAR, [], wrong)
            assert await listed() == {"bob": ({"role": "admin"}, LATER, False), **expired}
        assert await listed(only_expired=True) == expired

    await host.run(scenario)


def test_the_longest_list_fits_into_a_document():
    devices = {secrets.token_hex(63): device(FAR + n, 5, key=secrets.token_hex(99)) for n in range(DEVICES_MAX)}
    assert (content := attachment_for(devices)) and document.fits_as_attachment(content)
