"""A client that sends numbered messages and records every event, for test_virtual_synchrony.py.

Usage: evs_client.py asyncio|blocking stream|qb DIRECTORY NODE NODES

Client N appends one JSON line per event to `events.N`, and keeps the time and size of its latest
view in `state.N`. It finishes when a file named `stop` appears in the directory.
"""

import asyncio
import contextlib
import json
import sys
import time
from pathlib import Path
from random import Random

import unisono
from unisono import blocking

GROUP = "evs"
LIMIT_SECONDS = 600


def content(author: int, number: int, safe: bool) -> bytes:
    """Return the payload for a message. Most are small, and a few need several fragments."""
    size = 0 if number % 10 else 1_500 if number % 50 else 9_000 if number % 400 else 120_000
    return b"%d.%d.%d." % (author, number, safe) + b"x" * size


class EventLog:
    """A client's send state and event log."""

    def __init__(self, directory: str, node: int, nodes: int) -> None:
        self.random = Random(node)
        self.sent_end = 0.0
        self.stopping = False
        self._directory = Path(directory)
        self._file = (self._directory / f"events.{node}").open("w", buffering=1 << 20)
        self._deadline = time.monotonic() + LIMIT_SECONDS
        self._node = node
        self._nodes = nodes
        self._number = 0
        self._ends: set[bytes] = set()

    def write(self, what: str, *values: object) -> None:
        self._file.write(json.dumps([round(time.monotonic(), 4), what, *values]) + "\n")

    def is_finished(self) -> bool:
        """Return True once every client's end message has arrived, or on timeout."""
        now = time.monotonic()
        self.stopping = self.stopping or (self._directory / "stop").exists()
        return now > self._deadline or (
            len(self._ends) >= self._nodes and bool(self.sent_end) and now > self.sent_end + 2
        )

    def next_message(self) -> tuple[bytes, bool]:
        """Return the next payload and whether to send it as a safe message."""
        self._number += 1
        safe = self.random.random() < 0.5
        return content(self._node, self._number, safe), safe

    def last_message(self) -> bytes:
        self.sent_end = time.monotonic()
        return b"end %d" % self._node

    def record(self, event: object) -> None:
        """Append a group event to the log."""
        match event:
            case unisono.Message(data=data) if data.startswith(b"end"):
                self._ends.add(data)
                self.write("end")
            case unisono.Message(sender=sender, data=data):
                author, number, safe = (int(word) for word in data.split(b".", 3)[:3])
                intact = data == content(author, number, bool(safe))
                self.write("message", _name(sender), author, number, bool(safe), intact)
            case unisono.View(members=members, joined=joined, left=left):
                self.write(
                    "view", *(sorted(map(_name, group)) for group in (members, joined, left))
                )
                temporary = self._directory / f"state.{self._node}.new"
                temporary.write_text(f"{time.monotonic()} {len(members)}")
                temporary.rename(self._directory / f"state.{self._node}")
            case unisono.Ring(ring_id=ring_id):
                self.write("ring", ".".join(map(str, ring_id)))
            case unisono.Gap():
                self.write("gap")

    def finish(self) -> None:
        self.write("finished")
        self._file.close()


def _name(member: unisono.GroupMember) -> str:
    return f"{member.node_id}:{member.pid}"


def _run_blocking(event_log: EventLog, protocol: str) -> None:
    with blocking.connect(protocol=protocol, reconnect=True, timeout=20) as node:
        group = node.group(GROUP, rings=True)
        group.join()
        due, may_send = 0.0, True
        while not event_log.is_finished():
            if may_send and time.monotonic() > due:
                try:
                    _send_some(event_log, group)
                except unisono.ClusterError as error:
                    # Keep reading, since earlier events may still be queued.
                    event_log.write("send failed", repr(error))
                    may_send = False
                due = time.monotonic() + event_log.random.random() * 0.03
            with contextlib.suppress(TimeoutError):
                event_log.record(group.next(0.01))


def _send_some(event_log: EventLog, group: blocking.Group) -> None:
    if not event_log.stopping:
        for _ in range(event_log.random.choice((1, 1, 2, 6))):
            data, safe = event_log.next_message()
            group.send(data, safe=safe)
    elif not event_log.sent_end:
        group.send(event_log.last_message(), safe=True)


async def _run_asyncio(event_log: EventLog, protocol: str) -> None:
    async with unisono.connect(protocol=protocol, reconnect=True, timeout=20) as node:
        group = node.group(GROUP, rings=True)
        await group.join()
        sender = asyncio.create_task(_send_asyncio(event_log, group))
        try:
            while not event_log.is_finished():
                with contextlib.suppress(TimeoutError):
                    event_log.record(await group.next(0.2))
        finally:
            sender.cancel()


async def _send_asyncio(event_log: EventLog, group: unisono.Group) -> None:
    try:
        while not event_log.stopping:
            for _ in range(event_log.random.choice((1, 1, 2, 6))):
                data, safe = event_log.next_message()
                await group.send(data, safe=safe)
            await asyncio.sleep(event_log.random.random() * 0.03)
        if not event_log.sent_end:
            await group.send(event_log.last_message(), safe=True)
    except unisono.ClusterError as error:
        event_log.write("send failed", repr(error))


def main(api: str, protocol: str, directory: str, node: str, nodes: str) -> None:
    event_log = EventLog(directory, int(node), int(nodes))
    try:
        while not event_log.is_finished():
            try:
                if api == "asyncio":
                    asyncio.run(_run_asyncio(event_log, protocol))
                else:
                    _run_blocking(event_log, protocol)
            except unisono.ClusterError as error:
                event_log.write("lost", repr(error))
                time.sleep(0.05)
    finally:
        event_log.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
