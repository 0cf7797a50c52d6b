"""Three daemons, and a client of each in this process: what programs on servers do."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import unisono
from unisono._cli.demo.daemons import Daemon, await_members, make_daemons
from unisono._cli.demo.replica import GROUP, Replica, Report
from unisono._cli.demo.source import read_items


class Client:
    """A replica that is connected to one daemon."""

    def __init__(self, daemon: Daemon, replica: Replica) -> None:
        self.daemon = daemon
        self.replica = replica
        self.copy: unisono.Replica | None = None

    @property
    def pid(self) -> int:
        """Of the daemon."""
        return self.daemon.pid

    @property
    def report(self) -> Report:
        """See Participant."""
        return Report() if self.copy is None else self.replica.report(self.copy)

    def start(self) -> None:
        """Start the daemon, which the replica finds again."""
        self.daemon.start()

    def kill(self) -> None:
        """Kill the daemon."""
        self.daemon.kill()


class Clients:
    """The cluster of daemons."""

    killed = "the daemon"

    def __init__(self, directory: Path, count: int, source: Path | None) -> None:
        items = read_items(source)
        self.participants = [
            Client(daemon, Replica(items[index::count]))
            for index, daemon in enumerate(make_daemons(directory, count))
        ]
        self._stack = AsyncExitStack()
        self._writers: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """See Cluster."""
        for client in self.participants:
            client.start()
        await asyncio.to_thread(await_members, [each.daemon for each in self.participants])
        for client in self.participants:
            node = unisono.connect(client.daemon.directory, reconnect=True)
            client.copy = await self._stack.enter_async_context(
                unisono.replicate(
                    await self._stack.enter_async_context(node),
                    GROUP,
                    client.replica,
                    watch=client.replica.watch,
                )
            )

    async def stop(self) -> None:
        """See Cluster."""
        for writer in self._writers:
            writer.cancel()
        await asyncio.gather(*self._writers, return_exceptions=True)
        try:
            await self._stack.aclose()
        finally:
            for client in self.participants:
                client.daemon.stop()

    def write(self) -> None:
        """See Cluster."""
        for client in self.participants:
            assert client.copy is not None
            self._writers.append(asyncio.create_task(client.replica.write(client.copy)))

    def finish(self) -> None:
        """See Cluster."""
        for client in self.participants:
            client.replica.finish()

    def compare(self) -> None:
        """See Cluster."""
        for client in self.participants:
            client.replica.compare()

    def check(self) -> None:
        """See Cluster."""
        for client in self.participants:
            client.daemon.check()
        for writer in self._writers:
            if writer.done():
                writer.result()

    def log_end(self) -> str:
        """See Cluster."""
        return "\n".join(client.daemon.log_end() for client in self.participants)
