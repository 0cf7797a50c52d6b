"""The clients of a run with gray faults: the probe that measures service, and badly behaved ones.

Each is polled periodically and reconnects when its daemon has restarted.
"""

from collections.abc import Iterable
from typing import Final

from tests.simulation.clients import SimulatedClient, SimulatedIpc
from tests.simulation.payloads import PayloadGenerator
from unisono._base.ids import MS, SECOND
from unisono._base.limits import KIB
from unisono.testing.simulator import trace
from unisono.testing.simulator.scheduler import Scheduler

PROBE_BYTES: Final = 2_000
"""The size of a probe, which needs full-sized packets and therefore a correct path MTU."""
BULK_BYTES: Final = 16 * KIB
BULK_MESSAGES: Final = 48
"""The length of a greedy burst, which far exceeds the backlog that `READER_BOUNDS` allows."""
BULK_POLLS: Final = 20
"""The number of polls between two bursts, which limits the cost of a run."""
TURN_NS: Final = 7 * MS
"""The time between probes that write in turn, in which the token comes to rest."""
FOREVER_NS: Final = 86_400 * SECOND


class _Connection:
    """A member of one group that is restarted whenever it has exited."""

    def __init__(self, server: SimulatedIpc, group: bytes, *, is_stream: bool) -> None:
        self._server = server
        self._group = group
        self._is_stream = is_stream
        self._client: SimulatedClient | None = None

    def joined(self) -> SimulatedClient | None:
        """Return the client once it has joined its group, starting it if necessary."""
        if self._client is None or self._client.number not in self._server.clients:
            self._client = self._server.open(self._group, is_stream=self._is_stream)
        return self._client if self._client is not None and self._client.joined else None

    def close(self) -> None:
        if self._client is not None:
            self._server.kill(self._client)
            self._client = None


class Probe:
    """A well-behaved client that commits one message at a time."""

    def __init__(self, server: SimulatedIpc, payloads: PayloadGenerator) -> None:
        self._connection = _Connection(server, trace.PROBE_GROUP, is_stream=True)
        self._payloads = payloads
        self._waiting: SimulatedClient | None = None

    def poll(self) -> None:
        """Send the next message unless the previous one is still in flight."""
        client = self._connection.joined()
        if client is not None and client is not self._waiting:
            self._waiting = client
            client.send([self._payloads.generate(PROBE_BYTES)], safe=True)

    def on_commit(self) -> None:
        """Record that the outcome of the last message is known."""
        self._waiting = None


def poll_probes(probes: Iterable[Probe], scheduler: Scheduler, *, in_turn: bool) -> None:
    """Let the probes write at once, which makes the token rotate, or in turn, which has it lent."""
    for index, probe in enumerate(probes):
        if in_turn:
            scheduler.after(index * TURN_NS, probe.poll)
        else:
            probe.poll()


class GreedyClient:
    """A libcpg client that retries its sends without reading, and reads only after a success."""

    def __init__(self, server: SimulatedIpc, payloads: PayloadGenerator) -> None:
        self._connection = _Connection(server, trace.BULK_GROUP, is_stream=False)
        self._payloads = payloads
        self._polls = 0

    def poll(self) -> None:
        """Send the next burst if the daemon has accepted the previous one."""
        client = self._connection.joined()
        self._polls += 1
        if client is not None and self._polls % BULK_POLLS == 0:
            client.send_greedily(
                [self._payloads.generate(BULK_BYTES) for _ in range(BULK_MESSAGES)]
            )

    def close(self) -> None:
        """Kill the client."""
        self._connection.close()


class StoppedClient:
    """A client that never reads, and a second one that keeps sending to its group."""

    def __init__(self, server: SimulatedIpc, payloads: PayloadGenerator) -> None:
        self._reader = _Connection(server, trace.BULK_GROUP, is_stream=False)
        self._writer = _Connection(server, trace.BULK_GROUP, is_stream=True)
        self._payloads = payloads

    def poll(self) -> None:
        """Send one more message if the daemon has accepted the previous one."""
        if (reader := self._reader.joined()) is not None:
            reader.stall(FOREVER_NS)
        if (writer := self._writer.joined()) is not None and not writer.unaccepted:
            writer.send([self._payloads.generate(BULK_BYTES)], safe=False)

    def close(self) -> None:
        """Kill both clients."""
        self._reader.close()
        self._writer.close()
