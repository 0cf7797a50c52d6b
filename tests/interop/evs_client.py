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
    """What the message of that name contains: mostly little, sometimes several fragments."""
    size = 0 if number % 10 else 1_500 if number % 50 else 9_000 if number % 400 else 120_000
    return b"%d.%d.%d." % (author, number, safe) + b"x" * size


class Diary:
    """What one client has sent and seen."""

    def __init__(self, folder: str, node: int, nodes: int) -> None:
        self.random = Random(node)
        self.sent_end = 0.0
        self.stopping = False
        self._folder = Path(folder)
        self._file = (self._folder / f"events.{node}").open("w", buffering=1 << 20)
        self._limit = time.monotonic() + LIMIT_SECONDS
        self._node = node
        self._nodes = nodes
        self._number = 0
        self._ends: set[bytes] = set()

    def put(self, what: str, *values: object) -> None:
        self._file.write(json.dumps([round(time.monotonic(), 4), what, *values]) + "\n")

    def is_over(self) -> bool:
        """Whether all have said their last word, or it takes too long."""
        now = time.monotonic()
        self.stopping = self.stopping or (self._folder / "stop").exists()
        return now > self._limit or (
            len(self._ends) >= self._nodes and bool(self.sent_end) and now > self.sent_end + 2
        )

    def next_message(self) -> tuple[bytes, bool]:
        """A number, its message, and whether it should be safe: about to be sent."""
        self._number += 1
        safe = self.random.random() < 0.5
        return content(self._node, self._number, safe), safe

    def last_message(self) -> bytes:
        self.sent_end = time.monotonic()
        return b"end %d" % self._node

    def see(self, event: object) -> None:
        """Write down what the group tells."""
        match event:
            case unisono.Message(data=data) if data.startswith(b"end"):
                self._ends.add(data)
                self.put("end")
            case unisono.Message(sender=sender, data=data):
                author, number, safe = (int(word) for word in data.split(b".", 3)[:3])
                whole = data == content(author, number, bool(safe))
                self.put("message", _name(sender), author, number, bool(safe), whole)
            case unisono.View(members=members, joined=joined, left=left):
                self.put("view", *(sorted(map(_name, each)) for each in (members, joined, left)))
                draft = self._folder / f"state.{self._node}.new"
                draft.write_text(f"{time.monotonic()} {len(members)}")
                draft.rename(self._folder / f"state.{self._node}")
            case unisono.Ring(ring_id=ring_id):
                self.put("ring", ".".join(map(str, ring_id)))
            case unisono.Gap():
                self.put("gap")

    def finish(self) -> None:
        self.put("finished")
        self._file.close()


def _name(member: unisono.Member) -> str:
    return f"{member.node_id}:{member.pid}"


def _talk_blocking(diary: Diary, protocol: str) -> None:
    with blocking.connect(protocol=protocol, reconnect=True, timeout=20) as node:
        group = node.group(GROUP, rings=True)
        group.join()
        due, may_send = 0.0, True
        while not diary.is_over():
            if may_send and time.monotonic() > due:
                try:
                    _send_some(diary, group)
                except unisono.ClusterError as error:
                    # What came before is still to be read.
                    diary.put("send failed", repr(error))
                    may_send = False
                due = time.monotonic() + diary.random.random() * 0.03
            with contextlib.suppress(TimeoutError):
                diary.see(group.next(0.01))


def _send_some(diary: Diary, group: blocking.Group) -> None:
    if not diary.stopping:
        for _ in range(diary.random.choice((1, 1, 2, 6))):
            data, safe = diary.next_message()
            group.send(data, safe=safe)
    elif not diary.sent_end:
        group.send(diary.last_message(), safe=True)


async def _talk_asyncio(diary: Diary, protocol: str) -> None:
    async with unisono.connect(protocol=protocol, reconnect=True, timeout=20) as node:
        group = node.group(GROUP, rings=True)
        await group.join()
        sender = asyncio.create_task(_send_asyncio(diary, group))
        try:
            while not diary.is_over():
                with contextlib.suppress(TimeoutError):
                    diary.see(await group.next(0.2))
        finally:
            sender.cancel()


async def _send_asyncio(diary: Diary, group: unisono.Group) -> None:
    try:
        while not diary.stopping:
            for _ in range(diary.random.choice((1, 1, 2, 6))):
                data, safe = diary.next_message()
                await group.send(data, safe=safe)
            await asyncio.sleep(diary.random.random() * 0.03)
        if not diary.sent_end:
            await group.send(diary.last_message(), safe=True)
    except unisono.ClusterError as error:
        diary.put("send failed", repr(error))


def main(api: str, protocol: str, directory: str, node: str, nodes: str) -> None:
    diary = Diary(directory, int(node), int(nodes))
    try:
        while not diary.is_over():
            try:
                if api == "asyncio":
                    asyncio.run(_talk_asyncio(diary, protocol))
                else:
                    _talk_blocking(diary, protocol)
            except unisono.ClusterError as error:
                diary.put("lost", repr(error))
                time.sleep(0.05)
    finally:
        diary.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
