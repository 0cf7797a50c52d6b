"""The administrator's tools: virsh, or QEMU's command line and monitor.

Each public method executes the `GuestAction` of the same name, or raises CommandFailed.
"""

import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from tests.interop.fencing.chaos.evidence import FIRMWARE, MEMORY_MIB, Process, processes_on
from tests.interop.fencing.chaos.steps import GuestAction
from tests.interop.fencing.diskless_vms import execute
from tests.interop.fencing.libvirt_host import URI
from tests.rigs.namespaces.machine import SECONDS_MAX, CommandFailed, Machine, eventually
from tests.rigs.namespaces.network import Network

QEMU: Final = "/usr/bin/qemu-system-x86_64"
PANIC: Final = "o /b 0x505 1"
"""The monitor command that writes to the pvpanic device, as a panicking kernel does."""
TAKEOVER_SECONDS: Final = 0.3
DOMAIN: Final = """
<domain type='qemu'><name>{name}</name><uuid>{uuid}</uuid><memory unit='MiB'>{memory}</memory>
<os><type arch='x86_64' machine='pc'>hvm</type><loader type='rom'>{firmware}</loader></os>
<on_crash>preserve</on_crash>
<devices><emulator>{qemu}</emulator><panic model='isa'/>
<controller type='usb' model='none'/><memballoon model='none'/></devices></domain>
"""


class Manager:
    def __init__(self, hosts: Mapping[int, Machine], directory: Path) -> None:
        """Manage guests on `hosts`, with `directory` as their shared storage."""
        self._hosts = hosts
        self._directory = directory
        self._firmware = directory / "firmware"
        self._firmware.write_bytes(FIRMWARE)

    def kill(self, action: GuestAction) -> None:
        """Kill QEMU, as the kernel does when it runs out of memory."""
        if process := self._process(action.host, action.uuid):
            self._hosts[action.host].terminate(process.pid)

    def saved_file(self, uuid: str) -> Path:
        return self._directory / f"{uuid}.saved"

    def _process(self, host: int, uuid: str) -> Process | None:
        return next((p for p in processes_on(self._hosts[host]) if p.uuid == uuid), None)

    def _await_boot(self, action: GuestAction) -> None:
        def has_booted() -> bool:
            process = self._process(action.host, action.uuid)
            return process is None or bool(process.boot_id)

        assert eventually(has_booted), f"no boot ID in the guest's memory after {action}"


class LibvirtManager(Manager):
    def define(self, action: GuestAction) -> None:
        self._virsh(action, "define", self._write_xml(action))

    def undefine(self, action: GuestAction) -> None:
        self._virsh(action, "undefine", "--managed-save", action.uuid)

    def rename(self, action: GuestAction) -> None:
        self._virsh(action, "domrename", action.uuid, action.name)

    def autostart(self, action: GuestAction) -> None:
        self._virsh(action, "autostart", action.uuid, *action.options)

    def start(self, action: GuestAction) -> None:
        self._virsh(action, "start", action.uuid)
        self._await_boot(action)

    def create(self, action: GuestAction) -> None:
        """Start the guest without defining it."""
        self._virsh(action, "create", self._write_xml(action))
        self._await_boot(action)

    def pause(self, action: GuestAction) -> None:
        self._virsh(action, "suspend", action.uuid)

    def resume(self, action: GuestAction) -> None:
        self._virsh(action, "resume", action.uuid)

    def panic(self, action: GuestAction) -> None:
        self._virsh(action, "qemu-monitor-command", action.uuid, "--hmp", PANIC)

    def destroy(self, action: GuestAction) -> None:
        self._virsh(action, "destroy", action.uuid)

    def managed_save(self, action: GuestAction) -> None:
        self._virsh(action, "managedsave", action.uuid)

    def save(self, action: GuestAction) -> None:
        self._virsh(action, "save", action.uuid, str(self.saved_file(action.uuid)))

    def restore(self, action: GuestAction) -> None:
        try:
            self._virsh(action, "restore", str(self.saved_file(action.uuid)))
        finally:
            self.saved_file(action.uuid).unlink(missing_ok=True)

    def migrate(self, action: GuestAction) -> None:
        uri = f"qemu+tcp://{Network.addresses(action.destination)[0]}/system"
        options = ("--live", "--unsafe", "--dname", action.name, *action.options)
        self._virsh(action, "migrate", *options, action.uuid, uri)

    def _write_xml(self, action: GuestAction) -> str:
        path = self._directory / f"{action.uuid}.xml"
        values = {"memory": MEMORY_MIB, "firmware": self._firmware, "qemu": QEMU}
        path.write_text(DOMAIN.format(name=action.name, uuid=action.uuid, **values))
        return str(path)

    def _virsh(self, action: GuestAction, *arguments: str) -> None:
        host = self._hosts[action.host]
        if not host.is_responsive("libvirtd"):
            raise CommandFailed(f"libvirtd on {host.name} is not responsive")
        host.check("virsh", "-c", URI, *arguments)


class QmpManager(Manager):
    """Gives each QEMU two monitors: one in /run/machines for fencing, and one for itself."""

    def create(self, action: GuestAction) -> None:
        self._launch(action.host, action)
        self._await_boot(action)

    def pause(self, action: GuestAction) -> None:
        self._execute(action.host, action.uuid, "stop")

    def resume(self, action: GuestAction) -> None:
        self._execute(action.host, action.uuid, "cont")

    def panic(self, action: GuestAction) -> None:
        self._execute(action.host, action.uuid, "human-monitor-command", {"command-line": PANIC})

    def destroy(self, action: GuestAction) -> None:
        if process := self._process(action.host, action.uuid):
            self._hosts[action.host].terminate(process.pid, signal.SIGTERM)

    def save(self, action: GuestAction) -> None:
        self._send_memory(action, f"exec:cat >{self.saved_file(action.uuid)}")
        self.destroy(action)

    def restore(self, action: GuestAction) -> None:
        try:
            self._launch(
                action.host, action, "-incoming", f"exec:cat {self.saved_file(action.uuid)}"
            )
            self._await_memory(action.host, action.uuid)
        finally:
            self.saved_file(action.uuid).unlink(missing_ok=True)

    def migrate(self, action: GuestAction) -> None:
        """Migrate the guest, then remove the process that is left over on either side."""
        address = f"tcp:{Network.addresses(action.destination)[0]}:444{action.uuid[0]}"
        self._launch(action.destination, action, "-incoming", address)
        try:
            self._send_memory(action, address)
        except CommandFailed:
            # The source may have been fenced just after it handed over. Killing a destination
            # that has taken over would hide that the guest survived, and killing one that is still
            # loading the memory would lose the guest.
            with suppress(CommandFailed):
                seconds = SECONDS_MAX if self._was_contacted(action) else 1
                if not self._await_memory(action.destination, action.uuid, seconds):
                    self.kill(action._replace(host=action.destination))
            raise
        self._finish_migration(action)

    def _was_contacted(self, action: GuestAction) -> bool:
        """Return True if the destination has begun to receive. It then takes over or exits."""
        return "status" in self._execute(action.destination, action.uuid, "query-migrate")

    def _finish_migration(self, action: GuestAction) -> None:
        """Remove the source, or resume it if the destination dies as it takes over."""
        with suppress(CommandFailed):
            self._await_memory(action.destination, action.uuid)
        time.sleep(TAKEOVER_SECONDS)
        eventually(lambda: self._status(action.host, action.uuid) != "finish-migrate")
        if self._status(action.host, action.uuid) == "postmigrate":
            has_arrived = self._process(action.destination, action.uuid) is not None
            (self.destroy if has_arrived else self.resume)(action)

    def _launch(self, number: int, action: GuestAction, *more: str) -> None:
        host = self._hosts[number]
        if self._process(number, action.uuid):
            raise CommandFailed(f"the guest already runs on {host.name}")
        argv = [QEMU, "-name", action.name, "-uuid", action.uuid, "-m", str(MEMORY_MIB)]
        argv += ["-bios", str(self._firmware), "-nodefaults", "-no-user-config", "-display", "none"]
        argv += ["-device", "pvpanic", "-action", "panic=pause"]
        for path in (f"/run/machines/{action.name}.{action.uuid[0]}", f"/run/{action.uuid}"):
            argv += ["-qmp", f"unix:{path}.sock,server=on,wait=off"]
        pid = host.spawn("qemu", [*argv, *more])

        def is_ready() -> bool:
            with suppress(CommandFailed):
                return bool(self._status(number, action.uuid))
            return not host.is_alive(pid)

        eventually(is_ready)

    def _send_memory(self, action: GuestAction, uri: str) -> None:
        def status() -> str:
            return str(self._execute(action.host, action.uuid, "query-migrate").get("status"))

        self._execute(action.host, action.uuid, "migrate", {"uri": uri})
        eventually(lambda: status() in ("completed", "failed", "cancelled"))
        if status() != "completed":
            raise CommandFailed(f"migration {status()}")

    def _await_memory(self, host: int, uuid: str, seconds: float = SECONDS_MAX) -> bool:
        return eventually(lambda: self._status(host, uuid) != "inmigrate", seconds)

    def _status(self, host: int, uuid: str) -> str:
        return str(self._execute(host, uuid, "query-status")["status"])

    def _execute(self, host: int, uuid: str, command: str, arguments: Any = None) -> Any:
        return execute(self._hosts[host].path(f"/run/{uuid}.sock"), command, arguments)
