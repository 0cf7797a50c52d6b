"""A stateful property test in which a hostile user competes with a victim for the same names.

Both users perform random operations through the public API while daemons restart and the network
is partitioned. The model knows nothing about the daemons' state. It records only what the victim
has consented to, and checks three properties whenever a client reads something:

* **Isolation.** Data passes from one user to the other only if the victim has allowed it.
* **Binding.** An open checkpoint either fails or still holds everything written through it.
* **Durability.** It fails for good only if it was unlinked or every disk was wiped.

A run is determined by its seed.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, TypeAlias

from tests.ais.client.faulty_runs import QUICK
from unisono import ClusterError, ais
from unisono.testing import Cluster

VICTIM: Final = 1_001
ATTACKER: Final = 1_002
STEPS: Final = 120
REQUEST_SECONDS: Final = 2.0
LONG_OUTAGE_SECONDS: Final = 90
"""Long enough for the cluster to discard the objects of a lost daemon's clients."""
HANDLES_MAX: Final = 8
PUBLIC: Final = (ais.Entry(ais.ALL_RIGHTS, everybody=True),)
PERSISTENT: Final = ais.QUEUE._replace(is_persistent=True)
KINDS: Final = (ais.Kind.CHECKPOINT, ais.Kind.QUEUE, ais.Kind.CHANNEL, ais.Kind.RESOURCE)
GROUP: Final = "workers"

Key: TypeAlias = tuple[ais.Kind, str]
"""An object's type and name."""
Step: TypeAlias = Callable[[], Awaitable[None]]


class Violation(AssertionError):
    """A broken property. The message starts with the property's name."""


@dataclass
class Payload:
    """A unique value that one of the users has written."""

    author: int
    key: Key
    may_cross: bool
    """Whether the victim has consented to the other user's reading it."""


@dataclass(eq=False)
class Handle:
    """An open object."""

    key: Key
    target: Any
    is_shared: bool
    """Whether the victim has consented to sharing the object. Unused for the attacker's handles."""
    events: ais.Subscription | None = None
    sections: set[bytes] = field(default_factory=set)
    """The sections whose creation through this handle was acknowledged."""
    may_vanish: bool = False
    """Whether the object may have been unlinked or lost since it was opened."""


class Consent:
    """What the victim has allowed, judged only by the calls that it has made."""

    def __init__(self) -> None:
        self.payloads: dict[bytes, Payload] = {}
        self.handles: list[Handle] = []
        """The victim's open handles."""
        self.crossings = 0
        self._public: set[Key] = set()
        self._uncertain: set[Key] = set()
        """The names that a request with an unknown outcome may still make public."""

    def is_public(self, key: Key) -> bool:
        """Return True if the victim may have a public object behind this name."""
        public = self._public | self._uncertain
        if key[0] == ais.Kind.GROUP:
            return any(kind == ais.Kind.QUEUE for kind, _ in public)
        return key in public

    def publish(self, key: Key, *, is_certain: bool) -> None:
        """Record that the victim has opened an object, and all that it holds, to everybody."""
        (self._public if is_certain else self._uncertain).add(key)
        for payload in self.payloads.values():
            payload.may_cross |= payload.author == VICTIM and self.is_public(payload.key)
        for handle in self.handles:
            handle.is_shared |= handle.key == key

    def revoke(self, key: Key) -> None:
        """Record that the name no longer refers to a public object of the victim's."""
        self._public.discard(key)

    def write(self, author: int, key: Key, *, is_shared: bool) -> bytes:
        """Return a new payload. `is_shared` is the consent that belongs to a victim's call."""
        data = b"%d-%d" % (author, len(self.payloads))
        may_cross = self.is_public(key) or (author == VICTIM and is_shared)
        self.payloads[data] = Payload(author, key, may_cross)
        return data

    def read(self, reader: int, data: bytes, *, is_shared: bool) -> None:
        """Check that `reader` was entitled to see `data`."""
        payload = self.payloads[data]
        if payload.author == reader:
            return
        if not (payload.may_cross or (reader == VICTIM and is_shared)):
            direction = "injection" if reader == VICTIM else "leak"
            raise Violation(f"{direction}: user {reader} has read {data!r} from {payload.key}")
        self.crossings += 1


class Client:
    """A process of either user, with one session."""

    def __init__(self, run: "HostileRun", node: int, uid: int) -> None:
        self.node, self.uid = node, uid
        self.handles: list[Handle] = []
        self.session: ais.Session | None = None
        self._run = run
        self._random = run.random
        self._consent = run.consent
        self._expect = ais.EVERYBODY if uid == ATTACKER else ()
        """The owners to accept when managing objects. Only the policy stops the attacker."""

    async def step(self) -> None:
        """Perform a random operation. Any error is acceptable; wrong data is not."""
        steps: dict[Step, int] = {
            self.open: 5, self.write: 5, self.read: 6, self.close: 1, self.send: 3,
            self.join_group: 1, self.set_policy: 1, self.unlink: 1,
        }  # fmt: skip
        (step,) = self._random.choices(list(steps), list(steps.values()))
        outcome = "OK"
        try:
            if self.session is None:
                await self._connect()
            await step()
        except ClusterError as error:
            outcome = error.code.name
        self._run.record(f"user {self.uid} on node {self.node}: {step.__name__}", outcome)

    async def _connect(self) -> None:
        process = self._run.cluster.process(self.node, uid=self.uid, gid=self.uid)
        session = ais.connect(process, timeout=REQUEST_SECONDS)
        await session.open()
        self.session = session

    def exit(self) -> None:
        """Close the session, as the end of the process would."""
        if self.session is not None:
            self.session.close()
        self.session = None
        for handle in tuple(self.handles):
            self._forget(handle)

    def _forget(self, handle: Handle) -> None:
        self.handles.remove(handle)
        if self.uid == VICTIM:
            self._consent.handles.remove(handle)

    def _choose_key(self) -> Key:
        return self._random.choice(self._run.keys)

    def _chooses_to_share(self) -> bool:
        """Return True most of the time for the attacker, and rarely for the victim."""
        return self._random.random() < (self._run.generosity if self.uid == VICTIM else 0.8)

    async def _grant(self, key: Key, request: Awaitable[object]) -> None:
        """Await a request that makes `key` public, and record the consent that it implies."""
        if self.uid != VICTIM:
            await request
            return
        try:
            await request
        except ais.Refusal:
            raise
        except ClusterError:
            self._consent.publish(key, is_certain=False)
            raise
        self._consent.publish(key, is_certain=True)

    # -- Operations --------------------------------------------------------------------------------

    async def open(self) -> None:
        if len(self.handles) == HANDLES_MAX:
            await self.close()
        key, trusts = self._choose_key(), self._chooses_to_share()
        policy = PUBLIC if self._chooses_to_share() else self._choose_private_policy()
        target = self._create_handle(key, policy=policy, expect=ais.EVERYBODY if trusts else ())
        await (self._grant(key, target.open()) if policy is PUBLIC else target.open())
        if self.uid == VICTIM and policy is ais.SAME_CREDENTIALS and not trusts:
            self._consent.revoke(key)  # success must mean that this policy is in force
        handle = Handle(key, target, trusts or self._consent.is_public(key))
        handle.may_vanish = key in self._run.pending_unlinks
        self.handles.append(handle)
        if self.uid == VICTIM:
            self._consent.handles.append(handle)
        if key[0] == ais.Kind.CHANNEL:
            handle.events = await target.subscribe(senders=ais.EVERYBODY).__aenter__()
        await self._write_to(handle)

    def _choose_private_policy(self) -> tuple[ais.Entry, ...]:
        return self._random.choice(((), (), ais.SAME_CREDENTIALS))

    def _create_handle(self, key: Key, **access: Any) -> Any:
        assert self.session is not None
        kind, name = key
        if kind == ais.Kind.QUEUE:
            attributes = PERSISTENT if self._random.random() < 0.5 else ais.QUEUE
            return self.session.queue(name, create=attributes, **access)
        factories: dict[ais.Kind, Callable[..., Any]] = {
            ais.Kind.CHECKPOINT: self.session.checkpoint,
            ais.Kind.CHANNEL: self.session.channel,
            ais.Kind.RESOURCE: self.session.resource,
        }
        return factories[kind](name, **access)

    async def close(self) -> None:
        if self.handles:
            handle = self._random.choice(self.handles)
            self._forget(handle)
            await handle.target.close()

    async def write(self) -> None:
        if self.handles:
            await self._write_to(self._random.choice(self.handles))

    async def _write_to(self, handle: Handle) -> None:
        data = self._consent.write(self.uid, handle.key, is_shared=handle.is_shared)
        if handle.key[0] == ais.Kind.CHECKPOINT:
            await handle.target.set(data, data)
            handle.sections.add(data)
        elif handle.key[0] == ais.Kind.CHANNEL:
            await handle.target.publish(data, keep=self._random.choice((0, 60)))

    async def read(self) -> None:
        for handle in tuple(self.handles):
            with suppress(ClusterError):
                await self.read_from(handle)

    async def read_from(self, handle: Handle) -> None:
        """Read everything that is available through `handle`, and check it."""
        check = self._consent.read
        if handle.key[0] == ais.Kind.CHECKPOINT:
            found = set(await handle.target.keys())
            for data in sorted(found):
                check(self.uid, data, is_shared=handle.is_shared)
            if missing := handle.sections - found:
                raise Violation(f"binding: {handle.key} lacks {sorted(missing)}, with no error")
        while handle.key[0] == ais.Kind.QUEUE:
            message = await handle.target.get(timeout=0.05)
            check(self.uid, message.data, is_shared=handle.is_shared)
        while handle.events is not None:
            event = await handle.events.next(timeout=0.05)
            if not event.is_lost:
                check(self.uid, event.data, is_shared=handle.is_shared)

    async def send(self) -> None:
        assert self.session is not None
        key = self._random.choice([(ais.Kind.GROUP, GROUP), *self._run.queues])
        trusts = self._chooses_to_share()
        data = self._consent.write(self.uid, key, is_shared=trusts)
        await self.session.send(key[1], data, expect=ais.EVERYBODY if trusts else ())

    async def join_group(self) -> None:
        """Add a queue to the group. The victim's group is private, and the attacker's public."""
        assert self.session is not None
        group = self.session.group(GROUP, expect=self._expect)
        with suppress(ais.Refusal):
            selection = self._random.choice(tuple(ais.GroupPolicy))
            await group.create(selection, policy=() if self.uid == VICTIM else PUBLIC)
        await group.insert(self._random.choice(self._run.queues)[1])

    async def set_policy(self) -> None:
        assert self.session is not None
        key = self._choose_key()
        if self._chooses_to_share():
            await self._grant(key, self.session.set_policy(*key, PUBLIC, expect=self._expect))
            return
        await self.session.set_policy(*key, ais.SAME_CREDENTIALS, expect=self._expect)
        if self.uid == VICTIM:
            self._consent.revoke(key)

    async def unlink(self) -> None:
        assert self.session is not None
        key = self._random.choice([(ais.Kind.GROUP, GROUP), *self._run.keys])
        try:
            await self.session.unlink(*key, expect=self._expect)
        except ais.Refusal:
            raise
        except ClusterError:
            self._run.pending_unlinks.add(key)
            self._run.allow_loss(key)
            raise
        if self.uid == VICTIM or self._consent.is_public(key):
            self._run.allow_loss(key)
        if self.uid == VICTIM:
            self._consent.revoke(key)


class HostileRun:
    """The run for one seed.

    Each run uses its own subset of the object types and faults, which reaches deeper states than a
    uniform mix does (Groce et al., "Swarm Testing", ISSTA 2012).
    """

    def __init__(self, seed: int, kind: type[Cluster]) -> None:
        self.random = random = Random(f"AIS hostile user {seed}")
        self.cluster = kind(3, seed=seed, _settings=QUICK, ais=True)
        self.consent = Consent()
        self.generosity = random.choice((0.0, 0.0, 0.1, 0.3))
        """The probability that a call of the victim's consents to sharing."""
        kinds = sorted(set(random.choices(KINDS, (4, 3, 2, 1), k=2)))
        names = ("a", "b")[: random.randint(1, 2)]
        self.keys = [(kind, name) for kind in kinds for name in names]
        self.queues = [(ais.Kind.QUEUE, name) for name in names]
        self.pending_unlinks: set[Key] = set()
        self.outcomes: Counter[str] = Counter()
        self.history: list[str] = []
        self._victims = [Client(self, 1, VICTIM), Client(self, 2, VICTIM)]
        self._attackers = [Client(self, 2, ATTACKER), Client(self, 3, ATTACKER)]
        faults = (self._restart_one, self._restart_all, self._partition, self._lose_everything)
        self._faults = [self._exit, *random.sample(faults, random.randint(1, 3))]

    def record(self, action: str, outcome: str = "OK") -> None:
        """Add a step to the history that is shown after a failure."""
        self.outcomes[outcome] += 1
        self.history.append(f"{self.cluster.now:8.2f} {action}: {outcome}")

    def allow_loss(self, key: Key | None = None) -> None:
        """Excuse the victim's handles for `key`, or all of them, from the durability check."""
        for handle in self.consent.handles:
            handle.may_vanish |= key in (None, handle.key)

    async def run(self) -> None:
        """Perform the steps, checking after each fault what the victim's handles still hold."""
        for _ in range(STEPS):
            if self.random.random() < 0.05:
                fault = self.random.choice(self._faults)
                self.record(fault.__name__)
                await fault()
                for client in self._victims:
                    await self._check_durability(client)
            else:
                await self.random.choice(self._victims + self._attackers).step()
        for client in self._victims + self._attackers:
            client.exit()

    async def _check_durability(self, client: Client) -> None:
        for handle in client.handles:
            if handle.sections and not (handle.is_shared or handle.may_vanish):
                assert client.session is not None
                client.session.timeout = 60
                try:
                    await client.read_from(handle)
                except ClusterError as error:
                    raise Violation(f"durability: {handle.key} is gone: {error}") from error
                client.session.timeout = REQUEST_SECONDS
                self.outcomes["survived"] += 1

    # -- Faults ------------------------------------------------------------------------------------

    async def _attack(self) -> None:
        """Let the attacker act while the victim's node is away."""
        await asyncio.sleep(LONG_OUTAGE_SECONDS if self.random.random() < 0.1 else 1.5)
        for _ in range(self.random.randrange(8)):
            await self.random.choice(self._attackers).step()

    async def _exit(self) -> None:
        self.random.choice(self._victims + self._attackers).exit()

    async def _restart_one(self) -> None:
        node = self.random.choice((1, 1, 2, 3))
        self.random.choice((self.cluster.crash_ais, self.cluster.stop_ais))(node)
        await self._attack()
        await self._start(node)

    async def _partition(self) -> None:
        self.cluster.partition([1], [2, 3])
        await self._victims[0].step()
        await self._attack()
        self.cluster.heal()
        await asyncio.sleep(2)

    async def _restart_all(self) -> None:
        """Kill every daemon, and bring the victim's first node back last."""
        for node in self.cluster.nodes:
            self.cluster.crash_ais(node)
        await self._start(2, 3)
        await self._attack()
        await self._start(1)

    async def _lose_everything(self) -> None:
        """Wipe every disk, and let the attacker be the first to use the new, empty state."""
        self.allow_loss()
        for node in self.cluster.nodes:
            self.cluster.crash_ais(node)
            self.cluster._disks[node].wipe()  # unlike `wipe_disk`, this spares the clients
        await self._start(*self.cluster.nodes)
        await self._attack()

    async def _start(self, *nodes: int) -> None:
        await asyncio.sleep(0.5)
        for node in nodes:
            self.cluster.start_ais(node)
        await asyncio.sleep(2)


def run_with_hostile_user(seed: int, kind: type[Cluster] = Cluster) -> HostileRun:
    """Run and check one seed, and return the finished run."""
    run = HostileRun(seed, kind)
    try:
        run.cluster.run(run.run())
    except AssertionError as error:
        error.add_note("\n".join(run.history[-40:]))
        raise
    return run
