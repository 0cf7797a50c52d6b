"""Rotation: the authkeys change while the ring turns, in the ring's order, and all nodes follow.

Interface:   the machine's five verbs (requests and effects: orders); messages of
             wire.service.keyring on the ring, ROTATE records in sessions.
See also:    Serf's key ring (install, use, remove).
Invariants:  an order takes effect at its place in the ring's order; what a node says that it holds
             is on its disk; every node accepts a key before any begins with it; whoever missed an
             order is told. Sessions and sender keys never change.
Must not:    a byte of a key on the ring.
"""

from collections.abc import Sequence
from typing import Final

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import SECOND, Nanos, NodeId
from unisono._base.keyring_interface import KeyringAsked, KeyringView
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log, Multicast
from unisono._base.wire.service.extension import encode_keyring
from unisono._base.wire.service.header import GROUP_EXTENSION
from unisono._base.wire.service.keyring import Held, Order, Ordered, decode_keyring, encode_held
from unisono._engine.limits import KEY_TRANSFERS_MAX, KEY_TRANSFERS_OUTSIDE_MAX
from unisono._engine.net.ust.authkeys import Authkey, Authkeys
from unisono._engine.net.ust.checks import Checks, install_problem
from unisono._engine.net.ust.context import Context
from unisono._engine.net.ust.events import KeyReceived, KeysChanged, SessionEstablished, Tell
from unisono._engine.net.ust.key_transfer import (
    TRANSFER_AGAIN_NS,
    KeyAssembly,
    KeyTransfer,
    KeyTransfers,
)
from unisono._engine.net.ust.keyring_commands import KeyringCommands
from unisono._engine.net.ust.keyring_messages import Effect, Event, Request, Stored, StoreKeys
from unisono._engine.net.ust.member_keys import MemberKeys, agreed_active, retired_of
from unisono._engine.net.ust.wire.records import rotate_records

STORE_AGAIN_NS: Final = 5 * SECOND


class Rotation:
    """The authkeys of one node."""

    __slots__ = (
        "_assemblies", "_checks", "_context", "_early", "_effects", "_installs", "_keys",
        "_operators", "_member_keys", "_serial", "_store_at", "_stored", "_transfers",
    )  # fmt: skip

    def __init__(self, context: Context, keys: Authkeys, nodes: Sequence[NodeId]) -> None:
        """`keys` are on the disk; `nodes` those of the configuration."""
        self._context = context
        self._keys = self._stored = keys
        self._member_keys = MemberKeys()
        self._checks = Checks(self._member_keys, context.cluster, nodes)
        self._operators = KeyringCommands(self._member_keys, self._checks)
        self._transfers = KeyTransfers()
        self._assemblies = {node: KeyAssembly() for node in nodes if node != context.me}
        self._effects: list[Effect] = []
        self._serial = 0
        self._installs = b""
        """The key that an operator of this node installs: nobody else has it yet."""
        self._early: Authkey | None = None
        """A key that was told before the order to install it was read here."""
        self._store_at: Nanos | None = None
        keys.put_into(context.keyring)

    def reconfigure(self, nodes: Sequence[NodeId]) -> None:
        """Other nodes are in the configuration."""
        self._checks.nodes = tuple(sorted(nodes))
        known = self._assemblies
        others = (node for node in nodes if node != self._context.me)
        self._assemblies = {node: known.get(node, KeyAssembly()) for node in others}

    # -- the verbs ---------------------------------------------------------------------------------

    def receive(self, event: Event, now: Nanos) -> None:
        """A message or a change of the ring, in its order."""
        if isinstance(event, KeyringView):
            self._transfers = KeyTransfers()
            self._installs = b""
            self._early = None
            self._member_keys.begin(event.members)
            self._say_held()
            return
        try:
            message = decode_keyring(event.body)
        except WireError as error:
            self._on_log(LogEvent.SERVICE_MESSAGE_MALFORMED, event.origin, str(error))
            return
        if isinstance(message, Held):
            if self._member_keys.report(event.origin, message):
                self._settle(now)
        else:
            self._on_order(event.origin, message, now)
        self._follow(now)

    def submit(self, request: Request, now: Nanos) -> None:
        """A command of an operator, or news from the disk and the sessions."""
        match request:
            case KeyringAsked():
                self._operators.submit(request, self._keys, now)
            case Stored():
                self._on_stored(request, now)
            case SessionEstablished():
                self._on_adopted(request, now)
            case KeyReceived():
                try:
                    self._on_told(request)
                except (WireError, UsageError) as error:
                    self._on_log(LogEvent.KEY_REFUSED, request.node, str(error))
        self._follow(now)

    def expire(self, now: Nanos) -> None:
        """Tell again, store again, end commands that have waited for long enough."""
        if self._store_at is not None and self._store_at <= now:
            self._store_at = None
            self._effects.append(StoreKeys(self._keys))
        for node, transfer in self._transfers.take(now):
            self._tell(node, transfer)
        self._operators.expire(now)

    def deadline(self) -> Nanos | None:
        """When `expire` has something to do."""
        dues = self._store_at, self._transfers.deadline, self._operators.deadline
        return min((due for due in dues if due is not None), default=None)

    def drain(self) -> list[Effect]:
        """Everything to be done since the last call, in order."""
        effects = self._effects + self._operators.effects
        self._effects, self._operators.effects = [], []
        return effects

    @property
    def keys(self) -> Authkeys:
        """The keys by role."""
        return self._keys

    # -- orders ------------------------------------------------------------------------------------

    def _on_order(self, origin: NodeId, message: Ordered, now: Nanos) -> None:
        """Orders that came before every member had spoken are void, at all members alike."""
        refusal = self._refusal(message) if self._member_keys.is_complete else None
        is_own = origin == self._context.me
        key = self._operators.ordered(message, refusal) if is_own else None
        if refusal == "":
            self._carry_out(message, key)
            self._settle(now)

    def _refusal(self, message: Ordered) -> str:
        """Why the order has no effect, by what all members know; "" when it has one."""
        member_keys, kid = self._member_keys, message.kid
        match message.order:
            case Order.INSTALL:
                return install_problem(member_keys, kid)
            case Order.USE:
                return (
                    "" if kid == member_keys.wanted else f"{kid.hex()} is not the next key any more"
                )
            case Order.REMOVE:
                return f"{kid.hex()} is active" if member_keys.is_active(kid) else ""

    def _carry_out(self, message: Ordered, key: Authkey | None) -> None:
        keys = self._keys
        self._member_keys.take(message)
        self._transfers = KeyTransfers()
        match message.order:
            case Order.INSTALL:
                if key is not None:
                    self._installs = key.kid
                elif self._early is not None and self._early.kid == message.kid:
                    key = self._early
                self._early = None
                if key is not None:
                    self._change(keys.holding(key))
            case Order.USE:
                found = keys.find(message.kid)
                if found is not None:
                    self._change(keys.using(found))
            case Order.REMOVE:
                self._change(keys.without([message.kid]))

    # -- what this node holds ----------------------------------------------------------------------

    def _change(self, keys: Authkeys) -> None:
        former = self._keys
        if keys == former:
            return
        self._keys = keys
        keys.put_into(self._context.keyring)
        self._effects.append(StoreKeys(keys))
        if keys.active != former.active:
            self._on_log(LogEvent.KEY_USED, 0, keys.active.kid.hex())
            self._effects.append(KeysChanged())
        if keys.next is not None and keys.next != former.next:
            self._on_log(LogEvent.KEY_INSTALLED, 0, keys.next.kid.hex())
        for kid in keys.retired:
            if former.find(kid) is not None:
                self._on_log(LogEvent.KEY_REMOVED, 0, kid.hex())

    def _on_stored(self, stored: Stored, now: Nanos) -> None:
        if stored.problem:
            self._on_log(LogEvent.KEYS_NOT_STORED, 0, stored.problem)
            self._store_at = Nanos(now + STORE_AGAIN_NS)
        else:
            self._stored = stored.keys
            self._say_held()

    def _say_held(self) -> None:
        self._serial += 1
        body = encode_held(self._stored.held(self._serial))
        self._effects.append(Multicast(GROUP_EXTENSION, encode_keyring(body)))

    def _rows(self) -> list[Held]:
        """What all hold, as far as it is known: of this node the truth, which may be on its way."""
        rows = dict(self._member_keys.reports)
        rows[self._context.me] = self._keys.held(0)
        return list(rows.values())

    def _settle(self, now: Nanos) -> None:
        """Follow the others where this node has missed something, and tell those that have."""
        if not self._member_keys.is_complete:
            return
        rows = self._rows()
        self._change(self._keys.learning(retired_of(rows)))
        active = agreed_active(rows)
        key = self._keys.find(active)
        if key is not None:
            self._change(self._keys.using(key))
        self._plan(active, now)

    def _plan(self, active: bytes, now: Nanos) -> None:
        """Whom this node must tell which key."""
        member_keys, me = self._member_keys, self._context.me
        for node, held in member_keys.reports.items():
            kid, is_active = (
                (active, True) if held.active != active else (member_keys.wanted, False)
            )
            if node == me or kid is None or member_keys.teller(kid) != me:
                self._transfers.drop(node)
            elif is_active or kid not in held.accepted:
                # What the others have is perhaps on its way to us: only the installer is sure.
                due = now if kid == self._installs else Nanos(now + TRANSFER_AGAIN_NS)
                self._transfers.want(node, KeyTransfer(kid, is_active, due, KEY_TRANSFERS_MAX))
            else:
                self._transfers.drop(node)

    # -- keys in sessions --------------------------------------------------------------------------

    def _tell(self, node: NodeId, transfer: KeyTransfer) -> None:
        key = self._keys.find(transfer.kid)
        if key is None:
            return
        records = rotate_records(key.kid, key.raw, is_active=transfer.is_active)
        self._effects += [Tell(node, record) for record in records]
        if not transfer.left and node in self._member_keys.members:
            self._on_log(LogEvent.KEY_NOT_TAKEN, node, key.kid.hex())

    def _on_adopted(self, adopted: SessionEstablished, now: Nanos) -> None:
        """A node that begins with the former key has slept through its replacement."""
        previous = self._keys.previous
        if (
            previous is None
            or adopted.kid != previous.kid
            or adopted.node in self._member_keys.members
        ):
            return
        kid = self._keys.active.kid
        self._transfers.drop(adopted.node)
        self._transfers.want(adopted.node, KeyTransfer(kid, True, now, KEY_TRANSFERS_OUTSIDE_MAX))

    def _on_told(self, told: KeyReceived) -> None:
        """A piece of a key. WireError, UsageError when what it makes is none."""
        assembly = self._assemblies.get(told.node)
        raw = assembly.add(told.record) if assembly is not None else None
        if raw is None:
            return
        key = Authkey.of(raw, self._context.cluster)
        if key.kid != told.record.kid:
            raise WireError(f"authkey {key.kid.hex()} told as {told.record.kid.hex()}")
        if told.record.is_active:
            if self._may_use(told.node, key.kid):
                self._change(self._keys.using(key))
        elif self._member_keys.is_complete and key.kid == self._member_keys.wanted:
            self._change(self._keys.holding(key))
        else:
            self._early = key

    def _may_use(self, teller: NodeId, kid: bytes) -> bool:
        """Whether a key is newer than ours, as the members agree, or as a node beside us says."""
        keys, member_keys = self._keys, self._member_keys
        if kid in keys.retired:
            return False
        if teller in member_keys.members:
            return member_keys.is_complete and kid == agreed_active(self._rows())
        return keys.previous is None or kid != keys.previous.kid

    # -- both --------------------------------------------------------------------------------------

    def _follow(self, now: Nanos) -> None:
        """After anything: the operators hear of it, and what became due is told."""
        self._operators.step(self._keys)
        for node, transfer in self._transfers.take(now):
            self._tell(node, transfer)

    def _on_log(self, event: LogEvent, a: int, text: str) -> None:
        self._effects.append(Log(event, a, 0, text))
