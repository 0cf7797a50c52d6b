"""A model of the point-to-point links between members.

A healthy link is reliable and FIFO. Its delays are independent of those of the other links and of
the group, so that either kind of message can overtake the other.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from tests.simulation.replication.groups import ROTATION_NS, Groups
from tests.simulation.replication.plan import HOSTS
from unisono._base.ids import MS, SECOND
from unisono.replication.protocol.configuration import ProcessId
from unisono.testing.simulator.scheduler import Scheduler

LATENCIES_NS: Final = (0, MS // 10, MS // 10, MS // 2, 3 * ROTATION_NS)
STRAY_DELAYS_NS: Final = (0, 2 * MS, 10 * MS, 100 * MS, 2 * SECOND)
"""The possible delays of a message that is delivered out of order."""
DELAYED_SHARE: Final = 0.2


class ModelLinks:
    """The links between all hosts."""

    def __init__(
        self,
        scheduler: Scheduler,
        random: Random,
        groups: Groups,
        deliver: Callable[[ProcessId, ProcessId, bytes], None],
        report_loss: float,
    ) -> None:
        self.delays = dict.fromkeys(HOSTS, 0.0)
        """The longest extra delay of a message to or from each host, in seconds."""
        self.fault_rates = dict.fromkeys(HOSTS, 0.0)
        """The probability that such a message is lost, duplicated or reordered."""
        self._scheduler = scheduler
        self._random = random
        self._groups = groups
        self._deliver = deliver
        self._report_loss = report_loss
        self._held: dict[tuple[ProcessId, ProcessId], list[bytes]] = {}
        self._last_arrivals: dict[tuple[ProcessId, ProcessId], int] = {}

    def send(self, source: ProcessId, target: ProcessId, data: bytes, *, is_report: bool) -> None:
        """Send a message. A lost report, and those behind it, wait for an ordinary message."""
        held = self._held.setdefault((source, target), [])
        is_held = is_report and (held or self._random.random() < self._report_loss)
        held.append(data)
        while held and not is_held:
            self._transmit(source, target, held.pop(0))

    def _transmit(self, source: ProcessId, target: ProcessId, data: bytes) -> None:
        """Schedule the delivery. A message that is in flight or astray may cross a partition."""
        random, scheduler, hosts = self._random, self._scheduler, (source[0], target[0])
        if random.random() < max(self.fault_rates[host] for host in hosts):
            for delay in random.choices(STRAY_DELAYS_NS, k=random.randint(0, 2)):
                scheduler.after(delay, self._deliver, source, target, data)
            if random.random() < 0.5:
                return
        if not self._groups.are_connected(*hosts):
            return
        delay = random.choice(LATENCIES_NS)
        if random.random() < DELAYED_SHARE:
            delay += int(random.random() * max(self.delays[host] for host in hosts) * SECOND)
        arrival = max(scheduler.now + delay, self._last_arrivals.get((source, target), 0) + 1)
        self._last_arrivals[source, target] = arrival
        scheduler.after(arrival - scheduler.now, self._deliver, source, target, data)
