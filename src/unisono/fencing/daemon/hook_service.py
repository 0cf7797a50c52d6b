"""Serves the libvirt hook and `unisono fence hook`.

libvirtd holds a VM's lock while the hook runs, so an admission must not wait for an inventory.
"""

import asyncio
from uuid import UUID

from unisono._base.errors import UsageError
from unisono.fencing.core.hook_script import PROBE_UUID
from unisono.fencing.daemon.acquisition import ACQUIRE_SECONDS_MAX, Acquisition
from unisono.fencing.daemon.autostart import Autostart
from unisono.fencing.daemon.hook_monitor import HookMonitor
from unisono.fencing.daemon.host_group import HostGroup


class HookService:
    """Admits VMs to this host, and reports and changes the state of the hook."""

    def __init__(self, group: HostGroup, monitor: HookMonitor, autostart: Autostart) -> None:
        self._group = group
        self._monitor = monitor
        self._autostart = autostart

    async def admit(self, name: str, uuid: str) -> None:
        """Acquire a VM that is starting here; raise UsageError if it must not start."""
        if uuid == PROBE_UUID:
            self._monitor.refused_probes += 1
            raise UsageError("this is only a test of the hook")
        self._group.local.admit(name, identity := str(UUID(uuid)))
        await Acquisition(self._group, identity).run()
        self._autostart.admit(name, identity)

    async def status(self) -> dict[str, object]:
        """Test the hook if necessary, and return its state after the cluster has learned it."""
        await self._monitor.verify()
        problem = self._monitor.problem
        if not problem:
            await self._group.local.scan()
            try:
                await self._announce()
            except UsageError as reason:
                problem = f"it refuses all VMs at the moment: {reason}"
        if not (problem or self._group.local.report().is_guarded):
            problem = "the hypervisor is not responding"
        return {"is_active": not problem, "problem": problem}

    async def release(self) -> None:
        """Tell the cluster not to rely on the hook; raise UsageError if that is not possible."""
        self._monitor.release()
        await Acquisition(self._group).run()

    async def _announce(self) -> None:
        try:
            async with asyncio.timeout(ACQUIRE_SECONDS_MAX):
                await self._group.announce()
        except TimeoutError:
            reason = self._group.unavailable_reason or "the cluster daemon is not responding"
            raise UsageError(reason) from None
