"""Creates, configures and removes the WireGuard interface for laptops and phones."""

import errno
from collections.abc import Callable, Sequence
from contextlib import closing

from weavemesh.base.problem import Problem
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.wireguard.datapath import Datapath, choose
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.linux.wireguard.userspace import Userspace
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.mesh.tunnel.state import DesiredState


class DeviceInterface:
    """The kernel's side of `DeviceTunnel`. It opens nothing until the first call of `apply`."""

    def __init__(self, datapath: Datapath) -> None:
        # The `held` datapath relies on a separate process to run wireguard-go. That process serves only the main
        # mesh interface, so choose a datapath automatically for this one.
        self._datapath: Datapath = "auto" if datapath == "held" else datapath
        self._kernel: Kernel | None = None

    @property
    def is_open(self) -> bool:
        return self._kernel is not None

    async def apply(self, desired: DesiredState) -> Sequence[Problem]:
        """Create or update the interface, and return what has failed. Raises one of `FAILURES` without WireGuard."""
        if self._kernel is None:
            device = await choose(DEVICES_INTERFACE, self._datapath)
            self._kernel = Kernel(DEVICES_INTERFACE, device, is_primary=False)
        return (await self._kernel.apply(desired)).problems

    async def peers(self) -> Sequence[ObservedPeer]:
        """Return the WireGuard peers. Raises UserError if the interface cannot be read."""
        observed = await self._kernel.observe(with_routes=False) if self._kernel else None
        return observed.peers if observed else ()

    async def follow(self, repair: Callable[[], None]) -> None:
        """Call `repair` whenever another process changes the interface, until cancelled."""
        with closing(HostWatch.open(DEVICES_INTERFACE, "tunnel")) as watch:
            while True:
                await watch.changed()
                if self._kernel is not None:
                    self._kernel.invalidate()
                    repair()

    async def remove(self) -> None:
        await self.close()
        request = rtnetlink.delete_link(DEVICES_INTERFACE)
        await rtnetlink.in_thread(lambda netlink: netlink.perform(request, allowed=(errno.ENODEV,)))
        await Userspace(DEVICES_INTERFACE).wait_until_gone()

    async def close(self) -> None:
        """Close the netlink sockets, and leave the interface as it is."""
        if self._kernel is not None:
            await self._kernel.close()
            self._kernel = None
