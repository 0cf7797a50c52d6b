"""A test harness that runs Totem state machines, without services, in virtual time."""

from collections.abc import Callable, Collection
from typing import Any

from tests.support.harness import Harness
from unisono._base.ids import MS, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.engine.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    Discard,
    Guarantee,
    Left,
    Multicast,
    SendAll,
    SendTo,
    StoreRingSeq,
    SubmitResult,
    SyncFinished,
)
from unisono.engine.totem import Start, Totem
from unisono.engine.totem.ring_sequence import next_incarnation
from unisono.engine.totem.wire import RingMessage, Token, decode
from unisono.engine.wire.announcement import COROSYNC_LEVEL, RING_LEVELS

SETTINGS = RingSettings(
    token_timeout_ns=1000 * MS,
    token_retransmit_ns=238 * MS,
    hold_ns=180 * MS,
    consensus_ns=1200 * MS,
)


def lose_nothing(_source: int, _target: int, _message: RingMessage) -> bool:
    return False


class Ring(Harness[Totem]):
    """A ring of nodes 1 to n. Set `lose(source, target, message)` to drop datagrams."""

    def __init__(
        self,
        count: int,
        *,
        settings: RingSettings = SETTINGS,
        all_unisono: bool = False,
        level: int = RING_LEVELS.high,
        known: Collection[int] | None = None,
    ) -> None:
        """Start `count` nodes, whose nodelist is `known`."""
        super().__init__()
        self.known = None if known is None else [*map(NodeId, known)]
        self.all_unisono = all_unisono
        self.level = level
        self.stored: dict[int, int] = {}
        self.deliveries: dict[int, list[tuple[int, bytes]]] = {}
        self.views: dict[int, list[ConfigurationChanged]] = {}
        self.events: dict[int, list[object]] = {}
        self.effects: dict[int, list[object]] = {}
        self.lose: Callable[[int, int, RingMessage], bool] = lose_nothing
        self.auto_sync = True
        for number in range(1, count + 1):
            self.start(number, settings=settings)

    def start(self, number: int, *, settings: RingSettings = SETTINGS) -> None:
        """Start or restart a node from its stored ring sequence number."""
        ring_seq, self.stored[number] = next_incarnation(self.stored.get(number, 0))
        self.machines[number] = Totem(
            settings, NodeId(number), ring_seq, reserved=self.stored[number], known=self.known
        )
        for records in (self.deliveries, self.views, self.events, self.effects, self.log_events):
            records[number] = []
        self.machines[number].submit(Start(), self.now)

    def send(self, number: int, text: bytes, *, safe: bool = False) -> SubmitResult:
        """Multicast `text` from node `number`."""
        guarantee = Guarantee.SAFE if safe else Guarantee.AGREED
        answer = self.machines[number].submit(Multicast(b"g", text, guarantee), self.now)
        self.run_effects(number)
        return answer

    def drain(self, machine: Totem) -> list[object]:
        machine.check_invariants()
        return machine.drain(self.now)

    def apply(self, number: int, effect: Any) -> None:
        self.effects[number].append(effect)
        match effect:
            case SendTo(target, datagram):
                self.transmit(number, target, bytes(datagram))
            case SendAll(datagrams):
                for other in sorted(self.machines):
                    for datagram in datagrams if other != number else ():
                        self.transmit(number, other, bytes(datagram))
            case StoreRingSeq(seq):
                self.stored[number] = seq
                self.machines[number].confirm_reservation(seq)
            case Delivered():
                message = (effect.origin, bytes(effect.payload))
                self.deliveries[number].append(message)
                self.events[number].append(message)
            case ConfigurationChanged():
                self.views[number].append(effect)
                self.events[number].append(effect)
                if effect.kind is ConfigurationKind.REGULAR and self.auto_sync:
                    level = self.level if self.all_unisono else COROSYNC_LEVEL
                    finished = SyncFinished(self.all_unisono, effect.ring, level)
                    self.machines[number].submit(finished, self.now)
            case Log():
                self.log_events[number].append(effect)
            case Left() | Discard():
                self.events[number].append(effect)

    def arrive(self, source: int, target: int, what: bytes) -> None:
        if self.lose is lose_nothing or not self.lose(source, target, decode(what)):
            self.inject(target, what)

    def inject(self, number: int, datagram: bytes) -> None:
        """Deliver a datagram to node `number` immediately."""
        self.machines[number].receive(datagram, None, self.now)
        self.run_effects(number)

    def intercept_token(self, number: int) -> Token:
        """Run until the token is on its way to node `number`, and take it off the network."""

        def is_next() -> bool:
            if not self.in_flight:
                return False
            *_, target, datagram = self.in_flight[0]
            return target == number and isinstance(decode(datagram), Token)

        self.run_until(is_next)
        token = decode(self.in_flight.popleft()[-1])
        assert isinstance(token, Token)
        return token

    def form(self) -> None:
        """Run until all nodes have installed the same regular configuration."""
        self.run_until(self.is_formed)

    def is_formed(self) -> bool:
        """Return True if all running nodes are on the same ring."""
        last = [self.views[number][-1:] for number in sorted(self.machines)]
        return all(
            views
            and views[0].kind is ConfigurationKind.REGULAR
            and views[0].members == tuple(sorted(self.machines))
            and views[0].ring == last[0][0].ring
            for views in last
        )

    def all_have(self, count: int) -> Callable[[], bool]:
        """Return a predicate that is true once every node has delivered `count` messages."""
        return lambda: all(len(self.deliveries[n]) >= count for n in self.machines)

    def token_retransmits(self, number: int) -> int:
        """Return how often node `number` has retransmitted a token."""
        return len(self.logged(number, LogEvent.TOKEN_RETRANSMITTED))

    def describe(self) -> str:
        return "; ".join(
            f"{n}: {m.state.value} ring {m.ring} views {len(self.views[n])} "
            f"delivered {len(self.deliveries[n])}"
            for n, m in sorted(self.machines.items())
        )
