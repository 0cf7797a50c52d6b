"""Starts the VMs whose autostart the libvirt hook refused at boot.

libvirtd tries each of them once per boot, before it serves any client. The first listing in a boot
therefore shows which have failed. A VM leaves that set for good once it may start here or is seen
on another host, so nothing that was turned off afterwards is started again.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import DecodeError
from msgspec.json import decode, encode

from unisono._base.errors import UsageError
from unisono._os.blocking_calls import TooManyCalls
from unisono.fencing.core.backend import Outcome
from unisono.fencing.core.decision import PowerState
from unisono.fencing.core.hook_script import REFUSAL
from unisono.fencing.core.machine_records import MachineRecord
from unisono.fencing.core.records import HostRecord
from unisono.fencing.daemon.cluster import ClusterBackend
from unisono.fencing.daemon.host_group import HostGroup
from unisono.fencing.daemon.owners_file import Disk
from unisono.fencing.wire.protocol import ON

FILE_NAME: Final = "autostart.json"
AUTOSTART_LINKS: Final = Path("/etc/libvirt/qemu/autostart")
OBSOLETE: Final = "another VM has run under its name since"
RETRY_SECONDS: Final = (0.5, 1.5)
"""Range of the delay between attempts. It is random, because two hosts can yield to each other."""


class Autostart:
    """The autostarts that this host still owes in its current boot."""

    def __init__(
        self,
        group: HostGroup,
        backend: ClusterBackend,
        runtime_dir: Disk,
        log: Callable[[str], None],
    ) -> None:
        self._group = group
        self._backend = backend
        self._disk = runtime_dir
        self._log_message = log
        self._pending: dict[str, str] | None = None
        """The VMs' names by UUID, or None while libvirtd may still be making its own attempts."""
        self._stored: dict[str, str] | None = None
        self._starting = ""
        self._logged: dict[str, str] = {}
        with suppress(OSError, DecodeError):
            by_boot = decode(runtime_dir.read(FILE_NAME), type=dict[str, dict[str, str]])
            self._pending = by_boot.get(runtime_dir.boot)
        group.watch(self._drop_taken)

    def admit(self, name: str, uuid: str) -> None:
        """Note that an acquired VM is starting; raise UsageError if an autostart would double it.

        The start has been announced by now, so of two hosts at least one sees the other.
        """
        is_libvirts = self._pending is None and (AUTOSTART_LINKS / f"{name}.xml").is_symlink()
        if is_libvirts or uuid == self._starting:
            if hosts := self._find_rivals(uuid):
                raise UsageError(f"an autostart would duplicate the VM on {hosts}")
            if self._is_obsolete(uuid, name):
                raise UsageError(OBSOLETE)
        elif uuid in (self._pending or ()):
            self._finish(uuid, name, "is cancelled: it is being started otherwise")

    async def run(self, list_failed: Callable[[], Awaitable[dict[str, str]]]) -> None:
        """Start the VMs, and return when none is left.

        `list_failed` returns the autostart VMs whose latest start has failed, or raises OSError.
        """
        while not (self._pending == self._stored == {}):
            with suppress(OSError, TooManyCalls):
                if self._pending is None:
                    self._pending = await list_failed()
                self._drop_taken()
                for uuid, name in [*self._pending.items()]:
                    if reason := self._find_obstacle(uuid, name):
                        self._log(name, f"waits: {reason}")
                    elif uuid not in await list_failed():  # it was undefined or unmarked
                        self._finish(uuid, name, "is no longer wanted")
                    elif uuid in self._pending:
                        await self._start(uuid, name)
                if (pending := dict(self._pending)) != self._stored:
                    await self._disk.write(FILE_NAME, encode({self._disk.boot: pending}))
                    self._stored = pending
            await asyncio.sleep(random.uniform(*RETRY_SECONDS))

    def _find_obstacle(self, uuid: str, name: str) -> str:
        """Return why the VM is not certainly off on all other hosts, or ""."""
        reasons = self._backend.find_unfenceable()  # a VM that has lost its name is under its UUID
        if reason := self._group.unavailable_reason or reasons.get(uuid) or reasons.get(name):
            return reason
        if not self._group.cluster.records.hosts[self._group.cluster.node].is_complete:
            return "the hypervisor is not responding"
        hosts = self._find_rivals(uuid)
        return hosts and f"it is starting on {hosts}"

    async def _start(self, uuid: str, name: str) -> None:
        self._starting = uuid
        outcome, reason, _ = await self._group.local.backend.execute(ON, uuid)
        self._starting = ""
        if REFUSAL in reason:
            self._log(name, f"waits: {reason}")
        else:  # libvirt would not try again either
            self._finish(uuid, name, "is done" if outcome is Outcome.DONE else f"failed: {reason}")

    def _drop_taken(self) -> None:
        """Give up the VMs that other hosts have. An incomplete inventory may predate a reboot."""
        cluster = self._group.cluster
        if not cluster.is_participant:  # a replayed view shows runs that may have ended long ago
            return
        for uuid, name in [*(self._pending or {}).items()]:
            if self._is_obsolete(uuid, name):
                self._finish(uuid, name, f"is cancelled: {OBSOLETE}")
            for host, state in self._find_copies(uuid):
                if state is not PowerState.MIGRATING and host.is_complete:
                    if host.node in cluster.present:
                        self._finish(uuid, name, f"is cancelled: {host.name} runs or has saved it")

    def _is_obsolete(self, uuid: str, name: str) -> bool:
        """Return True if the VM has been rebuilt, so that it may share disks with its successor."""
        machines = self._group.cluster.records.machines
        record = machines.records.get(uuid) or MachineRecord("")
        return name in record.lost_names and bool(machines.find_namesakes(name) - {uuid})

    def _find_rivals(self, uuid: str) -> str:
        return ", ".join(host.name for host, _ in self._find_copies(uuid))

    def _find_copies(self, uuid: str) -> list[tuple[HostRecord, PowerState]]:
        """Return the other hosts that have the VM's memory, and its state there."""
        records, own = self._group.cluster.records, self._group.cluster.node
        record = records.machines.records.get(uuid) or MachineRecord("")
        return [
            (host, record.holders[node])
            for node, host in records.hosts.items()
            if node != own and node in record.copies
        ]

    def _finish(self, uuid: str, name: str, text: str) -> None:
        (self._pending or {}).pop(uuid, None)
        self._log(name, text)

    def _log(self, name: str, text: str) -> None:
        if self._logged.get(name) != text:
            self._logged[name] = text
            self._log_message(f"the autostart of {name} {text}")
