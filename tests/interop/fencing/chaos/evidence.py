"""What exists of the guests, read from /proc and the hosts' disks without asking any daemon.

A guest's firmware writes a random boot ID to memory and halts. The ID follows the memory through
migration, save and restore, and changes with every cold start or reset.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from tests.rigs.namespaces.machine import Machine

MEMORY_MIB: Final = 5
"""A size that tells the guest's memory from QEMU's other mappings."""
TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")
_MAGIC: Final = b"boot"
_MAGIC_ADDRESS: Final = 0x500
_BOOT_CODE: Final = (
    b"\x0f\x31"  # rdtsc
    b"\x66\xa3\x04\x05"  # mov [0x504], eax
    b"\x66\xc7\x06\x00\x05boot"  # mov dword [0x500], "boot"
    b"\xf4\xeb\xfd"  # hlt, for ever
)
_RESET_VECTOR: Final = b"\xe9\x0d\x00"  # jmp 0
FIRMWARE: Final = _BOOT_CODE.ljust(0xFFF0, b"\0") + _RESET_VECTOR.ljust(16, b"\0")
_IDENTITY: Final = re.compile(rb"<name>([^<]+)</name>\s*<uuid>([^<]+)</uuid>")
_HEADER_BYTES: Final = 4096


class Process(NamedTuple):
    """A live QEMU process."""

    host: int
    uuid: str
    name: str
    pid: int = 0
    """The pid in the host's PID namespace."""
    started: int = 0
    """The start time in clock ticks, which guards against reused pids."""
    boot_id: str = ""
    """Empty until the firmware has run or the memory has arrived."""
    is_incoming: bool = False
    """Whether the process was started to take over memory from a migration or an image."""
    state: str = ""
    """The state that libvirtd last wrote to disk. It explains a verdict but never decides one."""

    @property
    def identity(self) -> tuple[int, int, int]:
        return self.host, self.pid, self.started


class File(NamedTuple):
    """A libvirt definition or managed save image."""

    host: int
    uuid: str
    name: str


class Evidence(NamedTuple):
    processes: tuple[Process, ...] = ()
    images: tuple[File, ...] = ()
    definitions: tuple[File, ...] = ()

    def of(self, uuid: str) -> "Evidence":
        """Return the part that concerns one guest."""
        return Evidence(*(tuple(item for item in items if item.uuid == uuid) for items in self))

    @property
    def live(self) -> tuple[Process | File, ...]:
        """Everything from which a guest can continue with its memory."""
        return *self.processes, *self.images

    @property
    def items(self) -> tuple[Process | File, ...]:
        return *self.live, *self.definitions

    def denoted_by(self, target: str) -> set[str]:
        """Return the UUIDs of the guests that have this name or UUID on any host."""
        return {item.uuid for item in self.items if target in (item.name, item.uuid)}

    def running_as(self, target: str) -> set[str]:
        """Return the UUIDs of the guests that have a process with this name or UUID."""
        return Evidence(self.processes).denoted_by(target)


def collect(hosts: Iterable[Machine]) -> Evidence:
    processes: list[Process] = []
    images: list[File] = []
    definitions: list[File] = []
    for host in hosts:
        processes += processes_on(host)
        images += _files(host, "/var/lib/libvirt/qemu/save", "*.save")
        definitions += _files(host, "/etc/libvirt/qemu", "*.xml")
    return Evidence(tuple(processes), tuple(images), tuple(definitions))


def due_autostarts(host: Machine) -> set[str]:
    """Return the guests that libvirtd will try to start, which it does once in each boot."""
    if not host.is_powered or host.path("/run/libvirt/qemu/autostarted").exists():
        return set()
    links = {link.stem for link in host.disk("/etc/libvirt/qemu").glob("autostart/*")}
    return {each.uuid for each in _files(host, "/etc/libvirt/qemu", "*.xml") if each.name in links}


def processes_on(host: Machine) -> Iterator[Process]:
    if not host.is_powered:
        return
    for directory in sorted(host.path("/proc").glob("[0-9]*")):
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just exited
            arguments = (directory / "cmdline").read_text().split("\0")
            options = dict(pairwise(arguments))
            if "qemu-system" in arguments[0] and "-uuid" in options:
                name = options["-name"].partition(",")[0].removeprefix("guest=")
                started = int((directory / "stat").read_text().rpartition(")")[2].split()[19])
                yield Process(
                    host.number, options["-uuid"], name, int(directory.name), started,
                    _boot_id(directory), "-incoming" in options, _libvirt_state(host, name),
                )  # fmt: skip


def _boot_id(process: Path) -> str:
    for start, end in re.findall(r"(?m)^(\w+)-(\w+) rw", (process / "maps").read_text()):
        if int(end, 16) - int(start, 16) == MEMORY_MIB << 20:
            with suppress(OSError), (process / "mem").open("rb", buffering=0) as memory:
                memory.seek(int(start, 16) + _MAGIC_ADDRESS)
                if memory.read(len(_MAGIC)) == _MAGIC:
                    return memory.read(4).hex()
    return ""


def _libvirt_state(host: Machine, name: str) -> str:
    with suppress(FileNotFoundError):
        status = host.path(f"/run/libvirt/qemu/{name}.xml").read_text()
        if match := re.search(r"<domstatus state='(\w+)'", status):
            return match[1]
    return ""


def _files(host: Machine, directory: str, pattern: str) -> Iterator[File]:
    for path in sorted(host.disk(directory).glob(pattern)):
        with suppress(FileNotFoundError), path.open("rb") as file:
            if match := _IDENTITY.search(file.read(_HEADER_BYTES)):
                yield File(host.number, match[2].decode(), match[1].decode())
