"""The program of `unisono dev demo engine`: a node that sends messages and replicates their list.

Usage: python -m unisono.cli.demo.replica REPORT KEY_FILE ADDRESS PEER...

It prints each of its messages that the cluster has confirmed, and stops sending on SIGUSR1. The
file REPORT always holds a recent `Report`.
"""

import asyncio
import json
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

import unisono
from unisono import replication

SEND_INTERVAL_SECONDS: Final = 0.02
REPORT_INTERVAL_SECONDS: Final = 0.1


class Report(NamedTuple):
    """The state of one node."""

    messages: Sequence[str] = ()
    nodes: int = 0
    """The number of nodes in the group, as this one sees it."""
    applied: int = 0
    """How far the replica has come in the order that all nodes share."""
    is_sending: bool = True


class MessageList:
    """The replicated state. It stays equal only if all nodes apply the messages in one order."""

    def __init__(self) -> None:
        self.messages: list[str] = []
        self.nodes = 0

    def apply(self, operation: bytes) -> None:
        """Append a message from any node, including this one."""
        self.messages.append(operation.decode())

    def snapshot(self) -> list[bytes]:
        """Return the whole list, for a node that joins."""
        return [message.encode() for message in self.messages]

    def restore(self, records: Iterator[bytes]) -> None:
        """Replace the list with the snapshot of another node."""
        self.messages = [record.decode() for record in records]

    def watch(self, event: object) -> None:
        """Count the nodes whenever one joins or leaves."""
        if isinstance(event, unisono.View):
            self.nodes = len(event.members)


async def send(replica: replication.Replica, stop: asyncio.Event) -> None:
    """Send numbered messages until `stop` is set."""
    for number in count(1):
        if stop.is_set():
            return
        message = f"{number} from process {os.getpid()}"
        await replica.commit(message.encode())
        os.write(1, f"confirmed: {message}\n".encode())
        await asyncio.sleep(SEND_INTERVAL_SECONDS)


async def main(report_file: str, key_file: str, address: str, *peers: str) -> None:
    """Run the node until the process is killed."""
    state, stop = MessageList(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, stop.set)
    async with (
        unisono.embedded("demo", listen=address, peers=peers, key_file=key_file) as node,
        replication.replicate(
            node, "messages", state, in_memory=True, watch=state.watch
        ) as replica,
        asyncio.TaskGroup() as tasks,
    ):
        sender = tasks.create_task(send(replica, stop))
        while True:
            report = Report(state.messages, state.nodes, replica.index, not sender.done())
            await asyncio.to_thread(_replace, report_file, json.dumps(report))
            await asyncio.sleep(REPORT_INTERVAL_SECONDS)


def _replace(file: str, text: str) -> None:
    temporary = Path(f"{file}.new")
    temporary.write_text(text)
    temporary.replace(file)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
