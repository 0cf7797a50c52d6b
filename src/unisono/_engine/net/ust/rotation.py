"""Online rotation of the cluster's authkey, modelled on Serf's install, use and remove.

Commands take effect at their position in the ring's total order. A node reports only keys that it
has stored on disk, every node accepts a key before any node activates it, and a node that missed a
command is brought up to date. Key material travels only in ROTATE records of pairwise sessions,
never on the ring. Existing sessions and sender keys are unaffected.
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
    """The state machine that rotates one node's authkeys."""

    __slots__ = (
        "_assemblies", "_checks", "_context", "_early", "_effects", "_installs", "_keys",
        "_operators", "_member_keys", "_serial", "_store_at", "_stored", "_transfers",
    )  # fmt: skip

    def __init__(self, context: Context, keys: Authkeys, nodes: Sequence[NodeId]) -> None:
        """Start from the `keys` stored on disk and the configured `nodes`."""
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
        """The fingerprint of the key that a local operator is installing."""
        self._early: Authkey | None = None
        """A key that arrived before its INSTALL command was delivered here."""
        self._store_at: Nanos | None = None
        keys.put_into(context.keyring)

    def reconfigure(self, nodes: Sequence[NodeId]) -> None:
        """Apply a change in the set of configured nodes."""
        self._checks.nodes = tuple(sorted(nodes))
        known = self._assemblies
        others = (node for node in nodes if node != self._context.me)
        self._assemblies = {node: known.get(node, KeyAssembly()) for node in others}

    # -- driver interface --------------------------------------------------------------------------

    def receive(self, event: Event, now: Nanos) -> None:
        """Process a keyring message or membership change delivered by the ring."""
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
        """Process an operator's command, the result of a disk write, or a session event."""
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
        """Retry key transfers and disk writes, and fail the commands that have timed out."""
        if self._store_at is not None and self._store_at <= now:
            self._store_at = None
            self._effects.append(StoreKeys(self._keys))
        for node, transfer in self._transfers.take(now):
            self._tell(node, transfer)
        self._operators.expire(now)

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next, or None."""
        dues = self._store_at, self._transfers.deadline, self._operators.deadline
        return min((due for due in dues if due is not None), default=None)

    def drain(self) -> list[Effect]:
        """Remove and return the pending effects, in order."""
        effects = self._effects + self._operators.effects
        self._effects, self._operators.effects = [], []
        return effects

    @property
    def keys(self) -> Authkeys:
        """This node's current keys, which may not have been stored yet."""
        return self._keys

    # -- commands ----------------------------------------------------------------------------------

    def _on_order(self, origin: NodeId, message: Ordered, now: Nanos) -> None:
        """Apply a delivered command. All members ignore it if their reports are incomplete."""
        refusal = self._refusal(message) if self._member_keys.is_complete else None
        is_own = origin == self._context.me
        key = self._operators.ordered(message, refusal) if is_own else None
        if refusal == "":
            self._carry_out(message, key)
            self._settle(now)

    def _refusal(self, message: Ordered) -> str:
        """Return why the command is invalid, or "" if it is valid; all members agree on this."""
        member_keys, kid = self._member_keys, message.kid
        match message.order:
            case Order.INSTALL:
                return install_problem(member_keys, kid)
            case Order.USE:
                return (
                    ""
                    if kid == member_keys.wanted
                    else f"key {kid.hex()} is no longer the next key"
                )
            case Order.REMOVE:
                return (
                    f"key {kid.hex()} is active and cannot be removed"
                    if member_keys.is_active(kid)
                    else ""
                )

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

    # -- local keys --------------------------------------------------------------------------------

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
        """Return all members' reports, with our current keys in place of our last report."""
        rows = dict(self._member_keys.reports)
        rows[self._context.me] = self._keys.held(0)
        return list(rows.values())

    def _settle(self, now: Nanos) -> None:
        """Catch up on commands that this node missed, and send keys to members that missed them."""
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
        """Start or cancel the key transfers that this node is responsible for."""
        member_keys, me = self._member_keys, self._context.me
        for node, held in member_keys.reports.items():
            kid, is_active = (
                (active, True) if held.active != active else (member_keys.wanted, False)
            )
            if node == me or kid is None or member_keys.teller(kid) != me:
                self._transfers.drop(node)
            elif is_active or kid not in held.accepted:
                # Only the installing node knows that the recipient lacks the key; others wait
                # first.
                due = now if kid == self._installs else Nanos(now + TRANSFER_AGAIN_NS)
                self._transfers.want(node, KeyTransfer(kid, is_active, due, KEY_TRANSFERS_MAX))
            else:
                self._transfers.drop(node)

    # -- key transfer ------------------------------------------------------------------------------

    def _tell(self, node: NodeId, transfer: KeyTransfer) -> None:
        key = self._keys.find(transfer.kid)
        if key is None:
            return
        records = rotate_records(key.kid, key.raw, is_active=transfer.is_active)
        self._effects += [Tell(node, record) for record in records]
        if not transfer.left and node in self._member_keys.members:
            self._on_log(LogEvent.KEY_NOT_TAKEN, node, key.kid.hex())

    def _on_adopted(self, adopted: SessionEstablished, now: Nanos) -> None:
        """Send the active key to a non-member that is still using the previous one."""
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
        """Process a chunk of an authkey; raise `WireError` or `UsageError` if the key is invalid."""
        assembly = self._assemblies.get(told.node)
        raw = assembly.add(told.record) if assembly is not None else None
        if raw is None:
            return
        key = Authkey.of(raw, self._context.cluster)
        if key.kid != told.record.kid:
            raise WireError(
                f"received authkey has fingerprint {key.kid.hex()}, expected "
                f"{told.record.kid.hex()}"
            )
        if told.record.is_active:
            if self._may_use(told.node, key.kid):
                self._change(self._keys.using(key))
        elif self._member_keys.is_complete and key.kid == self._member_keys.wanted:
            self._change(self._keys.holding(key))
        else:
            self._early = key

    def _may_use(self, teller: NodeId, kid: bytes) -> bool:
        """Return True if a key that `sender` calls active should replace ours."""
        keys, member_keys = self._keys, self._member_keys
        if kid in keys.retired:
            return False
        if teller in member_keys.members:
            return member_keys.is_complete and kid == agreed_active(self._rows())
        return keys.previous is None or kid != keys.previous.kid

    # -- helpers -----------------------------------------------------------------------------------

    def _follow(self, now: Nanos) -> None:
        """Advance the pending commands and send the key transfers that are due."""
        self._operators.step(self._keys)
        for node, transfer in self._transfers.take(now):
            self._tell(node, transfer)

    def _on_log(self, event: LogEvent, a: int, text: str) -> None:
        self._effects.append(Log(event, a, 0, text))
