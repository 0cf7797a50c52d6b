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
from unisono._base.log_events import Log, LogEvent
from unisono.engine.keyring_interface import KeyringRequested, KeyringView
from unisono.engine.limits import KEY_TRANSFERS_MAX, NON_MEMBER_KEY_TRANSFERS_MAX
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.engine.net.ust.checks import CommandValidator, install_problem
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, KeysChanged, SendRecord, SessionEstablished
from unisono.engine.net.ust.key_transfer import (
    TRANSFER_RETRY_NS,
    KeyAssembly,
    KeyTransfer,
    KeyTransfers,
)
from unisono.engine.net.ust.keyring_commands import KeyringCommands
from unisono.engine.net.ust.keyring_messages import Effect, Event, Request, Stored, StoreKeys
from unisono.engine.net.ust.member_keys import MemberKeys, agreed_active, all_retired
from unisono.engine.net.ust.wire.records import rotate_records
from unisono.engine.ring_interface import Multicast
from unisono.engine.wire.service.extension import encode_keyring
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.engine.wire.service.keyring import (
    KeyAction,
    KeyCommand,
    KeyState,
    decode_keyring,
    encode_key_state,
)

STORE_RETRY_NS: Final = 5 * SECOND


class Rotation:
    """The state machine that rotates one node's authkeys."""

    __slots__ = (
        "_assemblies", "_validator", "_commands", "_context", "_early_key", "_effects",
        "_installing_kid", "_keys", "_member_keys", "_serial", "_store_at", "_stored", "_transfers",
    )  # fmt: skip

    def __init__(self, context: Context, keys: Authkeys, nodes: Sequence[NodeId]) -> None:
        """Start from the `keys` stored on disk and the configured `nodes`."""
        self._context = context
        self._keys = self._stored = keys
        self._member_keys = MemberKeys()
        self._validator = CommandValidator(self._member_keys, context.cluster, nodes)
        self._commands = KeyringCommands(self._member_keys, self._validator)
        self._transfers = KeyTransfers()
        self._assemblies = {node: KeyAssembly() for node in nodes if node != context.me}
        self._effects: list[Effect] = []
        self._serial = 0
        self._installing_kid = b""
        """The fingerprint of the key that a local operator is installing."""
        self._early_key: Authkey | None = None
        """A key that arrived before its INSTALL command was delivered here."""
        self._store_at: Nanos | None = None
        keys.install_into(context.keyring)

    def reconfigure(self, nodes: Sequence[NodeId]) -> None:
        """Apply a change in the set of configured nodes."""
        self._validator.nodes = tuple(sorted(nodes))
        known = self._assemblies
        others = (node for node in nodes if node != self._context.me)
        self._assemblies = {node: known.get(node, KeyAssembly()) for node in others}

    # -- driver interface --------------------------------------------------------------------------

    def receive(self, event: Event, now: Nanos) -> None:
        """Process a keyring message or membership change delivered by the ring."""
        if isinstance(event, KeyringView):
            self._transfers = KeyTransfers()
            self._installing_kid = b""
            self._early_key = None
            self._member_keys.begin(event.members)
            self._report_keys()
            return
        try:
            message = decode_keyring(event.body)
        except WireError as error:
            self._log(LogEvent.SERVICE_MESSAGE_MALFORMED, event.origin, str(error))
            return
        if isinstance(message, KeyState):
            if self._member_keys.report(event.origin, message):
                self._reconcile(now)
        else:
            self._on_command(event.origin, message, now)
        self._advance(now)

    def submit(self, request: Request, now: Nanos) -> None:
        """Process an operator's command, the result of a disk write, or a session event."""
        match request:
            case KeyringRequested():
                self._commands.submit(request, self._keys, now)
            case Stored():
                self._on_stored(request, now)
            case SessionEstablished():
                self._on_session_established(request, now)
            case KeyReceived():
                try:
                    self._on_key_chunk(request)
                except (WireError, UsageError) as error:
                    self._log(LogEvent.KEY_REFUSED, request.node, str(error))
        self._advance(now)

    def expire(self, now: Nanos) -> None:
        """Retry key transfers and disk writes, and fail the commands that have timed out."""
        if self._store_at is not None and self._store_at <= now:
            self._store_at = None
            self._effects.append(StoreKeys(self._keys))
        for node, transfer in self._transfers.take(now):
            self._send_key(node, transfer)
        self._commands.expire(now)

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next, or None."""
        deadlines = self._store_at, self._transfers.deadline, self._commands.deadline
        return min((due for due in deadlines if due is not None), default=None)

    def drain(self) -> list[Effect]:
        """Remove and return the pending effects, in order."""
        effects = self._effects + self._commands.effects
        self._effects, self._commands.effects = [], []
        return effects

    @property
    def keys(self) -> Authkeys:
        """This node's current keys, which may not have been stored yet."""
        return self._keys

    # -- commands ----------------------------------------------------------------------------------

    def _on_command(self, origin: NodeId, message: KeyCommand, now: Nanos) -> None:
        """Apply a delivered command. All members ignore it if their reports are incomplete."""
        rejection = self._rejection_reason(message) if self._member_keys.is_complete else None
        is_own = origin == self._context.me
        key = self._commands.ordered(message, rejection) if is_own else None
        if rejection == "":
            self._apply_command(message, key)
            self._reconcile(now)

    def _rejection_reason(self, message: KeyCommand) -> str:
        """Return why the command is invalid, or "" if it is valid; all members agree on this."""
        member_keys, kid = self._member_keys, message.kid
        match message.action:
            case KeyAction.INSTALL:
                return install_problem(member_keys, kid)
            case KeyAction.USE:
                return (
                    ""
                    if kid == member_keys.wanted
                    else f"key {kid.hex()} is no longer the next key"
                )
            case KeyAction.REMOVE:
                return (
                    f"key {kid.hex()} is active and cannot be removed"
                    if member_keys.is_active(kid)
                    else ""
                )

    def _apply_command(self, message: KeyCommand, key: Authkey | None) -> None:
        keys = self._keys
        self._member_keys.take(message)
        self._transfers = KeyTransfers()
        match message.action:
            case KeyAction.INSTALL:
                if key is not None:
                    self._installing_kid = key.kid
                elif self._early_key is not None and self._early_key.kid == message.kid:
                    key = self._early_key
                self._early_key = None
                if key is not None:
                    self._set_keys(keys.with_next(key))
            case KeyAction.USE:
                found = keys.find(message.kid)
                if found is not None:
                    self._set_keys(keys.with_active(found))
            case KeyAction.REMOVE:
                self._set_keys(keys.with_retired([message.kid]))

    # -- local keys --------------------------------------------------------------------------------

    def _set_keys(self, keys: Authkeys) -> None:
        previous = self._keys
        if keys == previous:
            return
        self._keys = keys
        keys.install_into(self._context.keyring)
        self._effects.append(StoreKeys(keys))
        if keys.active != previous.active:
            self._log(LogEvent.KEY_USED, 0, keys.active.kid.hex())
        if (keys.active, keys.retired) != (previous.active, previous.retired):
            self._effects.append(KeysChanged())
        if keys.next is not None and keys.next != previous.next:
            self._log(LogEvent.KEY_INSTALLED, 0, keys.next.kid.hex())
        for kid in keys.retired:
            if previous.find(kid) is not None:
                self._log(LogEvent.KEY_REMOVED, 0, kid.hex())

    def _on_stored(self, stored: Stored, now: Nanos) -> None:
        if stored.problem:
            self._log(LogEvent.KEYS_NOT_STORED, 0, stored.problem)
            self._store_at = Nanos(now + STORE_RETRY_NS)
        else:
            self._stored = stored.keys
            self._report_keys()

    def _report_keys(self) -> None:
        self._serial += 1
        body = encode_key_state(self._stored.held(self._serial))
        self._effects.append(Multicast(GROUP_EXTENSION, encode_keyring(body)))

    def _reports(self) -> list[KeyState]:
        """Return all members' reports, with our current keys in place of our last report."""
        reports = dict(self._member_keys.reports)
        reports[self._context.me] = self._keys.held(0)
        return list(reports.values())

    def _reconcile(self, now: Nanos) -> None:
        """Catch up on commands that this node missed, and send keys to members that missed them."""
        if not self._member_keys.is_complete:
            return
        reports = self._reports()
        self._set_keys(self._keys.with_peers_retired(all_retired(reports)))
        active = agreed_active(reports)
        key = self._keys.find(active)
        if key is not None:
            self._set_keys(self._keys.with_active(key))
        self._plan_transfers(active, now)

    def _plan_transfers(self, active: bytes, now: Nanos) -> None:
        """Start or cancel the key transfers that this node is responsible for."""
        member_keys, me = self._member_keys, self._context.me
        for node, held in member_keys.reports.items():
            kid, is_active = (
                (active, True) if held.active != active else (member_keys.wanted, False)
            )
            if node == me or kid is None or member_keys.donor(kid) != me:
                self._transfers.drop(node)
            elif is_active or kid not in held.accepted:
                # Only the installing node knows that the recipient lacks the key; others wait
                # first.
                due = now if kid == self._installing_kid else Nanos(now + TRANSFER_RETRY_NS)
                self._transfers.start(node, KeyTransfer(kid, is_active, due, KEY_TRANSFERS_MAX))
            else:
                self._transfers.drop(node)

    # -- key transfer ------------------------------------------------------------------------------

    def _send_key(self, node: NodeId, transfer: KeyTransfer) -> None:
        key = self._keys.find(transfer.kid)
        if key is None:
            return
        records = rotate_records(key.kid, key.raw, is_active=transfer.is_active)
        self._effects += [SendRecord(node, record) for record in records]
        if not transfer.attempts_left and node in self._member_keys.members:
            self._log(LogEvent.KEY_NOT_TAKEN, node, key.kid.hex())

    def _on_session_established(self, event: SessionEstablished, now: Nanos) -> None:
        """Send the active key to a non-member that is still using the previous one."""
        previous = self._keys.previous
        if previous is None or event.kid != previous.kid or event.node in self._member_keys.members:
            return
        kid = self._keys.active.kid
        self._transfers.drop(event.node)
        self._transfers.start(event.node, KeyTransfer(kid, True, now, NON_MEMBER_KEY_TRANSFERS_MAX))

    def _on_key_chunk(self, event: KeyReceived) -> None:
        """Process an authkey chunk; raise `WireError` or `UsageError` if the key is invalid."""
        assembly = self._assemblies.get(event.node)
        raw = assembly.add(event.record) if assembly is not None else None
        if raw is None:
            return
        key = Authkey.from_bytes(raw, self._context.cluster)
        if key.kid != event.record.kid:
            raise WireError(
                f"received authkey has fingerprint {key.kid.hex()}, expected "
                f"{event.record.kid.hex()}"
            )
        if event.record.is_active:
            if self._should_activate(event.node, key.kid):
                self._set_keys(self._keys.with_active(key))
        elif self._member_keys.is_complete and key.kid == self._member_keys.wanted:
            self._set_keys(self._keys.with_next(key))
        else:
            self._early_key = key

    def _should_activate(self, donor: NodeId, kid: bytes) -> bool:
        """Return True if a key that `sender` calls active should replace ours."""
        keys, member_keys = self._keys, self._member_keys
        if kid in keys.retired:
            return False
        if donor in member_keys.members:
            return member_keys.is_complete and kid == agreed_active(self._reports())
        return keys.previous is None or kid != keys.previous.kid

    # -- helpers -----------------------------------------------------------------------------------

    def _advance(self, now: Nanos) -> None:
        """Advance the pending commands and send the key transfers that are due."""
        self._commands.step(self._keys)
        for node, transfer in self._transfers.take(now):
            self._send_key(node, transfer)

    def _log(self, event: LogEvent, a: int, text: str) -> None:
        self._effects.append(Log(event, a, 0, text))
