"""A simulated cluster of `Rotation` machines, with a ring, sessions, disks and crashes.

Each member consumes the ring's log at its own pace. A membership change truncates the log at or
after the furthest position read, and the remainder is ordered on the next ring.
"""

from collections.abc import Callable, Iterable
from itertools import combinations, count
from random import Random

from unisono._base.errors import CsError
from unisono._base.ids import SECOND, ClientId, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.core import run_effects
from unisono.engine.net.ust.authkeys import Authkey, Authkeys, Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, KeysChanged, SendRecord, SessionEstablished
from unisono.engine.net.ust.member_keys import CommandResult, Effect, Progress, Stored, StoreKeys
from unisono.engine.net.ust.rotation import Rotation
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.engine.net.ust.wire import Rotate
from unisono.engine.ring_interface import KeyringDelivered, KeyringRequested, KeyringView, Multicast
from unisono.engine.wire.service.extension import HEADER_BYTES
from unisono.engine.wire.stream_protocol import Verb

CLUSTER = "demo"
STEPS_MAX = 20_000
KEYS = [Authkey.from_bytes(bytes([number]) * 256, CLUSTER) for number in range(1, 6)]
OLD, NEW, OTHER, *_ = KEYS


class Ring:
    """One configuration's message log, with each member's read position."""

    def __init__(self, members: Iterable[int], carried: Iterable[tuple[int, bytes]]) -> None:
        self.members = tuple(sorted(members))
        self.log: list[tuple[int, bytes]] = []
        self.carried = list(carried)
        """Messages left over from an earlier ring, to be ordered after the initial reports."""
        self.position = dict.fromkeys(self.members, 0)


class RotatingCluster:
    """A cluster of nodes 1 to `size`."""

    def __init__(self, size: int = 3, seed: int = 1, disks: dict[int, Authkeys] | None = None):
        self.random = Random(seed)
        self.now = Nanos(SECOND)
        self.ids = tuple(range(1, size + 1))
        self.disks = disks or dict.fromkeys(self.ids, Authkeys(OLD))
        self.up: dict[int, Rotation] = {}
        self.contexts: dict[int, Context] = {}
        self.rings: dict[int, Ring] = {}
        self.sessions: set[frozenset[int]] = set()
        self.answers: dict[int, CommandResult] = {}
        self.progress: list[Progress] = []
        self.log_events: list[tuple[int, Log]] = []
        self.transfer_loss = 0.0
        self.full_disks: set[int] = set()
        self.transfers: list[tuple[int, int]] = []
        self.on_effect: Callable[[int, Effect], None] = lambda _node, _effect: None
        self._requests = count(1)
        for node in self.ids:
            self.boot(node)
        self.form_ring(self.ids)

    # -- events ------------------------------------------------------------------------------------

    def boot(self, node: int) -> None:
        """Start a node from the keys on its disk. It has no ring until `form_ring`."""
        keys = self.disks[node]
        context = Context(
            NodeId(node), CLUSTER, Keyring(keys.active.keys), CIPHERS["aes256"], bytes, bytes(16)
        )
        self.contexts[node] = context
        self.up[node] = Rotation(context, keys, [NodeId(one) for one in self.ids])

    def crash(self, node: int) -> None:
        """Crash a node and form a new ring without it."""
        del self.up[node]
        self.sessions = {pair for pair in self.sessions if node not in pair}
        ring = self.rings.pop(node, None)
        if ring is not None:
            self.form_ring([one for one in ring.members if one != node and one in self.up])

    def form_ring(self, members: Iterable[int]) -> None:
        """Form a ring of `members`, establishing any missing sessions."""
        members = tuple(sorted(members))
        carried: list[tuple[int, bytes]] = []
        for ring in {
            id(ring): ring for node, ring in self.rings.items() if node in members
        }.values():
            stay = [node for node in ring.members if node in members and node in self.up]
            seen = max(ring.position[node] for node in stay)
            end = self.random.randint(seen, len(ring.log))
            for node in stay:
                while self.rings[node] is ring and ring.position[node] < end:
                    self._deliver(node)
            lost = ring.log[end:] + ring.carried
            carried += [sent for sent in lost if sent[0] in stay]
        new_ring = Ring(members, carried)
        for node in members:
            self.rings[node] = new_ring
        self.establish_sessions(members)
        for node in members:
            self.up[node].receive(KeyringView(tuple(map(NodeId, members))), self.now)
            self.run_node(node)
        new_ring.log += new_ring.carried
        new_ring.carried = []

    def establish_sessions(self, members: Iterable[int]) -> None:
        """Establish a session for each pair in which one node accepts the other's active key."""
        for pair in combinations(sorted(members), 2):
            if frozenset(pair) in self.sessions:
                continue
            for one, other in (pair, pair[::-1]):
                kid = self.contexts[one].keyring.active.kid
                if self.contexts[other].keyring.find(kid) is not None:
                    self.sessions.add(frozenset(pair))
                    for node, peer in (pair, pair[::-1]):
                        self.up[node].submit(SessionEstablished(NodeId(peer), kid, False), self.now)
                    break
        for node in members:
            self.run_node(node)

    def partition(self, *groups: Iterable[int]) -> None:
        """Partition the cluster into `groups`."""
        for group in groups:
            self.form_ring(node for node in group if node in self.up)

    def command(
        self,
        node: int,
        verb: Verb,
        argument: bytes = b"",
        *,
        force: bool = False,
        seconds: int = 30,
    ) -> int:
        """Submit a command on `node`, and return its key in `answers`."""
        request = next(self._requests)
        command = KeyringRequested(ClientId(1), request, verb, force, seconds * 1_000, argument)
        self.up[node].submit(command, self.now)
        self.run_node(node)
        return request

    def run_command(
        self, node: int, verb: Verb, argument: bytes = b"", *, force: bool = False
    ) -> CommandResult:
        """Run a command to completion and return its result."""
        request = self.command(node, verb, argument, force=force)
        self.settle()
        self.advance(60 * SECOND, until=lambda: request in self.answers)
        lost = CommandResult(ClientId(1), request, CsError.LIBRARY, {})
        return self.answers.get(request, lost)

    def advance(self, nanoseconds: int, until: Callable[[], bool] = lambda: False) -> None:
        """Advance virtual time, running timers and delivering messages."""
        end = self.now + nanoseconds
        while not until():
            deadlines = [due for one in self.up.values() if (due := one.deadline()) is not None]
            if not deadlines or min(deadlines) > end:
                self.now = Nanos(end)
                return
            self.now = Nanos(max(self.now, min(deadlines)))
            for node in list(self.up):
                if node in self.up:
                    self.up[node].expire(self.now)
                    self.run_node(node)
            self.settle()

    def settle(self) -> None:
        """Deliver all ordered messages, in a random interleaving."""
        for _ in range(STEPS_MAX):
            rings = {node: self.rings[node] for node in self.up if node in self.rings}
            behind = [node for node, ring in rings.items() if ring.position[node] < len(ring.log)]
            if not behind:
                return
            self._deliver(self.random.choice(behind))
        raise AssertionError("messages never stop")

    # -- helpers -----------------------------------------------------------------------------------

    def _deliver(self, node: int) -> None:
        ring = self.rings[node]
        origin, body = ring.log[ring.position[node]]
        ring.position[node] += 1
        self.up[node].receive(KeyringDelivered(NodeId(origin), body), self.now)
        self.run_node(node)

    def run_node(self, node: int) -> None:
        """Execute a node's effects until none remain."""
        rotation = self.up[node]

        def apply(effect: Effect) -> None:
            self.on_effect(node, effect)
            if self.up.get(node) is rotation:  # it may have crashed in `on_effect`
                self.apply(node, effect)

        run_effects(rotation.drain, apply, lambda: self.up.get(node) is rotation)

    def apply(self, node: int, effect: Effect) -> None:
        match effect:
            case Multicast():
                if node in self.rings:
                    self.rings[node].log.append((node, bytes(effect.payload[HEADER_BYTES:])))
            case StoreKeys():
                problem = "No space left on device" if node in self.full_disks else ""
                if not problem:
                    self.disks[node] = effect.keys
                self.up[node].submit(Stored(effect.keys, problem), self.now)
            case SendRecord():
                self._tell(node, effect)
            case CommandResult():
                assert effect.request not in self.answers
                self.answers[effect.request] = effect
            case Progress():
                self.progress.append(effect)
            case Log():
                self.log_events.append((node, effect))
            case KeysChanged():
                pass

    def _tell(self, node: int, tell: SendRecord) -> None:
        self.transfers.append((node, tell.node))
        assert isinstance(tell.record, Rotate)
        if frozenset((node, tell.node)) not in self.sessions or tell.node not in self.up:
            return
        if self.random.random() >= self.transfer_loss:
            self.up[tell.node].submit(KeyReceived(NodeId(node), tell.record), self.now)
            self.run_node(tell.node)

    # -- queries -----------------------------------------------------------------------------------

    def kids(self, role: str) -> dict[int, bytes | None]:
        """Return each running node's fingerprint for `role`."""
        found = {node: getattr(one.keys, role) for node, one in self.up.items()}
        return {node: key.kid if key is not None else None for node, key in found.items()}

    def incompatible_pairs(self) -> list[tuple[int, int]]:
        """Return the pairs in which the second node does not accept the first one's active key."""
        return [
            (one, other)
            for one in self.up
            for other in self.up
            if self.contexts[other].keyring.find(self.contexts[one].keyring.active.kid) is None
        ]

    def can_connect(self, one: int, other: int) -> bool:
        """Return True if a handshake succeeds in at least one direction."""
        rings = self.contexts[one].keyring, self.contexts[other].keyring
        a, b = rings
        return a.find(b.active.kid) is not None or b.find(a.active.kid) is not None

    def errors(self) -> list[CsError]:
        """Return the result codes of all finished commands."""
        return [answer.error for _, answer in sorted(self.answers.items())]

    def logged(self, event: LogEvent) -> list[int]:
        """Return the nodes that have logged `event`."""
        return [node for node, entry in self.log_events if entry.event is event]
