"""Two QEMU guests with watchdogs, shared disks and a private network link.

A guest that resets stays off until the test powers it on again, so no reset goes unnoticed.
The guests are always emulated, so booting a cluster takes minutes. Resuming a snapshot of one takes
seconds.
"""

import json
import shutil
import socket
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

WAIT_SECONDS_MAX: Final = 900
POLL_SECONDS: Final = 0.5
ADDRESSES: Final = {"one": "192.0.2.1", "two": "192.0.2.2"}
SHARED_DISKS: Final = {"sbd": 4 << 20, "gfs2": 256 << 20, "parcel": 64 << 20}
"""Names and sizes in bytes of /dev/vdb, /dev/vdc and /dev/vdd."""
# With fixed addresses (norandmaps), QEMU translates a program once instead of at every start.
_KERNEL_OPTIONS: Final = (
    "root=/dev/vda rw console=ttyS0 quiet panic=-1 net.ifnames=0 norandmaps nokaslr "
    "mitigations=off init_on_alloc=0 audit=0 no_timer_check cryptomgr.notests nowatchdog"
)


class GuestError(Exception):
    """A command failed, a guest went off unexpectedly, or a wait timed out."""


class _Channel:
    """A socket to QEMU that carries delimited messages."""

    def __init__(self, delimiter: bytes) -> None:
        self.ours, self.theirs = socket.socketpair()
        self.ours.settimeout(WAIT_SECONDS_MAX)
        self._delimiter = delimiter
        self._buffer = b""

    def send(self, message: str) -> None:
        self.ours.sendall(message.encode() + self._delimiter)

    def receive(self) -> str | None:
        """Return the next message, or None if QEMU has exited."""
        while self._delimiter not in self._buffer:
            if not (data := self.ours.recv(1 << 16)):
                return None
            self._buffer += data
        message, _, self._buffer = self._buffer.partition(self._delimiter)
        return message.decode(errors="replace")


class Guest:
    """One virtual machine. Its console and journal are written to the lab's log directory."""

    def __init__(self, lab: "GuestPair", name: str) -> None:
        self.name = name
        self.disk = lab.directory / f"{name}.qcow2"
        self.console = lab.logs / f"{name}.console"
        self.journal = lab.logs / f"{name}.journal"
        self.may_go_off = True
        """If False, `GuestPair.wait_until` fails as soon as the guest is off."""
        self._process: subprocess.Popen[bytes] | None = None
        self._lab = lab
        self._resources = ExitStack()

    def launch(self, *options: str) -> None:
        """Start QEMU with additional `options`, without waiting for the guest to boot."""
        self._control, self._monitor = _Channel(b"\0"), _Channel(b"\n")
        self._events: list[str] = []
        self._resources.enter_context(self._control.ours)
        self._resources.enter_context(self._monitor.ours)
        with self._control.theirs as control, self._monitor.theirs as monitor:
            command = ["setpriv", "--pdeathsig", "KILL", *self._command(), *options]
            process = subprocess.Popen(
                command, cwd=self._lab.directory, pass_fds=[control.fileno(), monitor.fileno()]
            )
        self._process = self._resources.enter_context(process)
        self._resources.callback(process.terminate)
        self.may_go_off = False
        self.qmp("qmp_capabilities")

    def _command(self) -> Iterator[str]:
        image, reports = self._lab.image, self._lab.reports
        [peer] = ADDRESSES.keys() - {self.name}
        address = ADDRESSES[self.name]
        identity = f"systemd.hostname={self.name} systemd.setenv=GUEST_ADDRESS={address}"
        yield from ("qemu-system-x86_64", "-kernel", f"{image}/kernel")
        yield from ("-initrd", f"{image}/initrd", "-append", f"{_KERNEL_OPTIONS} {identity}")
        yield from f"""
            -accel tcg -m 1024 -nodefaults -display none -no-reboot -rtc clock=vm
            -device i6300esb -device virtio-rng-pci -device virtio-serial-pci
            -chardev socket,id=monitor,fd={self._monitor.theirs.fileno()} -mon monitor,mode=control
            -chardev socket,id=control,fd={self._control.theirs.fileno()}
            -serial chardev:console -device virtconsole,chardev=journal
            -device virtserialport,nr=1,chardev=control
            -device virtserialport,nr=2,chardev=job -device virtserialport,nr=3,chardev=writer
            -device virtio-net-pci,netdev=link,mac=52:54:00:00:00:0{address[-1]},romfile=
            -drive file={self.disk.name},if=virtio,cache=unsafe
        """.split()
        ends = f"local.type=unix,local.path={self.name},remote.type=unix,remote.path={peer}"
        yield from ("-netdev", f"dgram,id=link,{ends}")
        for disk in SHARED_DISKS:
            yield from ("-drive", f"file={disk},if=virtio,format=raw,cache=unsafe,file.locking=off")
        logs = {"console": self.console, "journal": self.journal, "job": reports, "writer": reports}
        for name, path in logs.items():
            yield from ("-chardev", f"file,id={name},append=on,path={path}")

    def qmp(self, command: str, **arguments: object) -> Any:
        """Execute a command of the QEMU machine protocol and return its result."""
        self._monitor.send(json.dumps({"execute": command, "arguments": arguments}))
        for message in self._monitor_messages():
            if "error" in message:
                raise GuestError(f"{command} failed on {self.name}: {message['error']}")
            if "return" in message:
                return message["return"]
        raise GuestError(f"QEMU of {self.name} exited during {command}")

    def _monitor_messages(self) -> Iterator[dict[str, Any]]:
        while line := self._monitor.receive():
            message = json.loads(line)
            if "event" in message:
                self._events.append(message["event"])
            yield message

    def run(self, script: str) -> str:
        """Run a shell script as root and return its output. Raise GuestError if it fails."""
        self._lab.note(f"{self.name}# {script.strip().splitlines()[0]}")
        self._control.send(script)
        return self.reply(script)

    def reply(self, description: str) -> str:
        """Wait for the next message from files/control.sh."""
        reply = self._control.receive()
        if reply is None:
            raise GuestError(f"{self.name} went off ({self.wait_off()}) during: {description}")
        status, _, output = reply.partition(" ")
        if status != "0":
            raise GuestError(f"status {status} on {self.name} from: {description}\n{output}")
        return output

    def is_on(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def wait_off(self) -> str:
        """Wait until the guest is off, and return "watchdog", "reboot", "poweroff" or "reset"."""
        for _ in self._monitor_messages():
            pass
        self.close()
        last_line = self.console.read_text(errors="replace").rstrip().rpartition("\n")[2]
        cause = "watchdog" if "WATCHDOG" in self._events else "reset"
        for orderly, message in (("reboot", "Restarting system"), ("poweroff", "Power down")):
            if cause == "reset" and last_line.endswith(f"reboot: {message}"):
                cause = orderly
        self._lab.note(f"{self.name} is off: {cause}")
        return cause

    def close(self) -> None:
        self.may_go_off = True
        self._resources.close()


class GuestPair:
    """The guests `one` and `two`, with their disks in `directory`."""

    def __init__(self, image: Path, directory: Path, logs: Path) -> None:
        self.image, self.directory, self.logs = image, directory, logs
        self.reports = logs / "reports"
        self.one, self.two = self.guests = Guest(self, "one"), Guest(self, "two")
        self._begin = time.monotonic()
        self.reports.touch()
        for name, size in SHARED_DISKS.items():
            with (directory / name).open("wb") as disk:
                disk.truncate(size)
        for guest in self.guests:
            create = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b"]
            subprocess.run([*create, image / "disk", guest.disk], check=True)

    def note(self, text: str) -> None:
        """Append a line to the log of the test's steps."""
        with (self.logs / "steps").open("a") as steps:
            steps.write(f"{time.monotonic() - self._begin:4.0f} s  {text}\n")

    def power_on(self, *guests: Guest) -> None:
        """Boot the guests concurrently and wait until they accept commands."""
        for guest in guests:
            guest.console.write_text("")
            guest.launch()
        for guest in guests:
            guest.reply("boot")

    def wait_until(self, description: str, condition: Callable[[], object]) -> None:
        """Poll `condition`. Raise GuestError on a timeout, or if a guest goes off meanwhile."""
        self.note(f"waiting until {description}")
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            for guest in self.guests:
                if not (guest.may_go_off or guest.is_on()):
                    raise GuestError(f"{guest.name} went off ({guest.wait_off()}): {description}")
            if time.monotonic() > deadline:
                raise GuestError(f"timed out waiting until {description}")
            time.sleep(POLL_SECONDS)

    def deliver(self, files: Mapping[str, Path]) -> None:
        """Copy files into /srv on the guests that are on. The keys are their paths below it."""
        with (self.directory / "parcel").open("r+b") as disk:
            with tarfile.open(fileobj=disk, mode="w", dereference=True) as archive:
                for name, path in files.items():
                    archive.add(path, name)
        for guest in filter(Guest.is_on, self.guests):
            guest.run("blockdev --flushbufs /dev/vdd; tar -C /srv -xf /dev/vdd")

    def restore(self, snapshot: Path, prepare: Callable[[], None]) -> None:
        """Resume the guests from `snapshot`. If there is none, call `prepare` and save it first."""
        if not snapshot.exists():
            prepare()
            self._save(snapshot)
        _copy([*snapshot.glob("*.qcow2"), *(snapshot / n for n in SHARED_DISKS)], self.directory)
        shutil.copy(snapshot / self.reports.name, self.reports)
        guests = [guest for guest in self.guests if (snapshot / guest.name).exists()]
        for guest in guests:
            guest.launch("-S", "-incoming", f"exec:cat '{snapshot / guest.name}'")
        self._wait_for_status(guests, "paused")
        for guest in guests:
            guest.qmp("cont")

    def _save(self, snapshot: Path) -> None:
        guests = [guest for guest in self.guests if guest.is_on()]
        partial = self.directory / "snapshot"
        partial.mkdir()
        for guest in guests:
            guest.qmp("stop")
        for guest in guests:
            guest.qmp("migrate-set-parameters", **{"max-bandwidth": 1 << 40})
            guest.qmp("migrate", uri=f"exec:cat >snapshot/{guest.name}")
        self._wait_for_status(guests, "postmigrate")
        self.close()
        disks = [*(guest.disk for guest in guests), *(self.directory / n for n in SHARED_DISKS)]
        _copy([*disks, self.reports], partial)
        shutil.move(partial, snapshot)

    def _wait_for_status(self, guests: list[Guest], status: str) -> None:
        self.wait_until(
            f"QEMU's status is {status}",
            lambda: all(guest.qmp("query-status")["status"] == status for guest in guests),
        )

    def close(self) -> None:
        for guest in self.guests:
            guest.close()


def _copy(files: list[Path], directory: Path) -> None:
    subprocess.run(["cp", "--sparse=always", *files, directory], check=True)
