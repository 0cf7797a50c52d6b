"""Controls a CPG client process that reads commands from stdin and prints JSON events.

See cpg_node.c and py_node.py for the commands. No threads are used: the lab waits for output and
then calls `feed()`, which never blocks.
"""

import hashlib
import json
import os
import subprocess
from io import FileIO
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
BUILD = HERE.parents[2] / "build" / "interop"
Event = dict[str, Any]


def build(source: Path = HERE / "cpg_node.c", *flags: str) -> Path:
    """Compile a libcpg program, cached by source hash, and return the executable's path."""
    text = source.read_bytes() + (HERE / "crc32.h").read_bytes() + repr(flags).encode()
    target = BUILD / f"{source.stem}-{hashlib.sha256(text).hexdigest()[:16]}"
    if not target.exists():
        BUILD.mkdir(parents=True, exist_ok=True)
        temporary = target.with_suffix(f".{os.getpid()}")
        argv = ["gcc", "-O2", "-Wall", "-Wextra", "-Werror", f"-I{HERE}", "-o", str(temporary)]
        subprocess.run([*argv, str(source), "-lcpg", *flags], check=True, timeout=120)
        temporary.rename(target)
    return target


class CpgClient:
    """A process group member running on one host, and the events it has reported."""

    def __init__(self, node: int, argv: list[str]) -> None:
        self.node = node
        self.events: list[Event] = []
        self.bursts = 0
        self._partial = b""
        self._process = subprocess.Popen(
            argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd="/", bufsize=0
        )
        assert self._process.stdin is not None
        assert isinstance(self._process.stdout, FileIO)
        self._stdin, self._stdout = self._process.stdin, self._process.stdout
        os.set_blocking(self._stdout.fileno(), False)

    def fileno(self) -> int:
        return self._stdout.fileno()

    @property
    def pid(self) -> int:
        return self._process.pid

    def write_command(self, command: str) -> None:
        """Write a command line to the client's stdin."""
        self._stdin.write(command.encode() + b"\n")

    def send(self, count: int, size: int, gap_us: int = 0) -> None:
        """Start a burst of `count` messages of `size` bytes, followed by a "done" message."""
        self.bursts += 1
        self.write_command(f"send {count} {size} {gap_us}")

    def has_finished(self, sender: "CpgClient") -> bool:
        """Return True if this client has received the end of `sender`'s latest burst."""
        fields = {"from": sender.node, "pid": sender.pid, "run": sender.bursts}
        return not sender.bursts or self.last("done", **fields) is not None

    def feed(self) -> bool:
        """Parse the available output into `events`. Return False at end of file."""
        data = self._stdout.read(1 << 20)
        if data is None:
            return True
        *lines, self._partial = (self._partial + data).split(b"\n")
        self.events += [json.loads(line) for line in lines]
        return bool(data)

    def last(self, kind: str, **fields: object) -> Event | None:
        """Return the latest event of this kind with matching fields, or None."""
        return next(
            (
                event
                for event in reversed(self.events)
                if event["ev"] == kind and all(event.get(k) == v for k, v in fields.items())
            ),
            None,
        )

    def all(self, kind: str) -> list[Event]:
        return [event for event in self.events if event["ev"] == kind]

    @property
    def view(self) -> set[int]:
        """Node IDs in the latest group view."""
        event = self.last("view")
        return {member[0] for member in event["members"]} if event else set()

    @property
    def ring(self) -> tuple[int, ...]:
        """Node IDs in the latest ring."""
        event = self.last("ring")
        return tuple(event["members"]) if event else ()

    def kill(self) -> None:
        """Kill the process and wait for it to exit."""
        self._process.kill()
        self.close()

    def close(self, timeout: float = 60) -> None:
        """Close stdin so that the client leaves and exits, and kill it after `timeout` seconds."""
        self._stdin.close()
        try:
            self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(timeout)
        self._stdout.close()
