"""Says what a device's labels mean for the policies, because a device that none selects is unrestricted."""

from collections.abc import Iterator, Mapping

from weavemesh.access.devices.saved import Device
from weavemesh.base.formatting import abridged
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.model import Policies
from weavemesh.policy.preview.unmatched import misspelt


def selection_changes(policies: Policies, full_name: str, old: Device, new: Device) -> Iterator[str]:
    """Yield a sentence about the policies that stop selecting the device, and one about those that begin to."""
    before, after = (_selecting(policies, full_name, device) for device in (old, new))
    if lost := sorted(before - after):
        verb, rest = "select" if lost[1:] else "selects", "" if after else ", so no policy restricts it"
        yield f"{'' if after else 'warning: '}{abridged(lost, at_most=5)} no longer {verb} the device{rest}"
    if gained := sorted(after - before):
        yield f"{abridged(gained, at_most=5)} now {'select' if gained[1:] else 'selects'} the device"


def spelling_warnings(policies: Policies, full_name: str, labels: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each label that no policy names, if one names a similar label."""
    for (key, value), meant in misspelt(labels, policies.policies).items():
        removal = "" if meant.startswith(f"{key}=") else f" --label {key}-"
        yield (
            f"warning: no policy names `{key}={value}`; if you mean `{meant}`, run "
            f"`weavemesh device set {full_name} --label {meant}{removal}`"
        )


def _selecting(policies: Policies, full_name: str, device: Device) -> set[str]:
    namespace, _, name = full_name.rpartition("/")
    labels = device.published_labels(has_internet=device.has_internet)
    entry = Entry(device.address, name, "container", namespace, labels)
    return {policy.name for policy in policies.selecting(entry)}
