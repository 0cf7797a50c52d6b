"""Online rotation of the cluster's authkey, modelled on Serf's install, use and remove.

Commands take effect at their position in the ring's total order. A node reports only keys that it
has stored on disk, every node accepts a key before any node activates it, and a node that missed a
command is brought up to date. Key material travels only in ROTATE records of pairwise sessions,
never on the ring. Existing sessions and sender keys are unaffected.

`Rotation` changes the keys. `KeyringCommands` tracks operators' commands from submission to the
last acknowledgement, and `KeyTransfers` and `KeyAssembly` move keys between nodes in chunks.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.errors import CsError, UsageError, WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId, earliest
from unisono._base.limits import KEYRING_SECONDS_MAX
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import (
    KEY_TRANSFERS_MAX,
    KEYRING_COMMANDS_MAX,
    NON_MEMBER_KEY_TRANSFERS_MAX,
)
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, KeysChanged, SendRecord, SessionEstablished
from unisono.engine.net.ust.member_keys import (
    CommandRejected,
    CommandResult,
    CommandValidator,
    Effect,
    Event,
    MemberKeys,
    Progress,
    Request,
    Stored,
    StoreKeys,
    agreed_active,
    all_retired,
    install_problem,
    keyring_status,
)
from unisono.engine.net.ust.wire import Rotate, rotate_records
from unisono.engine.ring_interface import KeyringRequested, KeyringView, Multicast
from unisono.engine.wire.service.extension import encode_keyring
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.engine.wire.service.keyring import (
    KeyAction,
    KeyCommand,
    KeyState,
    decode_keyring,
    encode_key_command,
    encode_key_state,
)
from unisono.engine.wire.stream_protocol import Verb

TRANSFER_RETRY_NS: Final = 200 * MS
_ORDER_BY_VERB: Final[dict[int, KeyAction]] = {
    Verb.INSTALL: KeyAction.INSTALL,
    Verb.USE: KeyAction.USE,
    Verb.REMOVE: KeyAction.REMOVE,
}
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

    def replace_keys(self, raw: bytes) -> None:
        """Switch to a key that all members have found in their key files during a reload.

        All other keys are removed, or whoever has the old key would be sent the new one. A key that
        is already known is ignored, so that applying the settings again cannot undo a rotation.
        """
        key, held = Authkey.from_bytes(raw, self._context.cluster), self._keys.held(0)
        if key.kid not in (*held.accepted, *held.retired):
            self._set_keys(Authkeys(key, retired=held.retired).with_retired(held.accepted))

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
        return earliest(self._store_at, self._transfers.deadline, self._commands.deadline)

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
        """Return True if a key that `donor` calls active should replace ours."""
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


# -- Operators' commands ---------------------------------------------------------------------------


class _Phase(Enum):
    READY = "ready"
    """Waiting for all members to report their keys."""
    SENT = "sent"
    RUNNING = "running"
    """Delivered, and being applied by the members."""


class _PendingCommand:
    """A keyring command in progress."""

    __slots__ = ("command", "deadline", "done", "key", "kid", "action", "phase")

    def __init__(self, command: KeyringRequested, action: KeyAction, now: Nanos) -> None:
        self.command = command
        self.action = action
        self.deadline = Nanos(now + min(command.timeout_ms * MS, KEYRING_SECONDS_MAX * SECOND))
        self.phase = _Phase.READY
        self.kid = b""
        self.key: Authkey | None = None
        self.done: list[NodeId] | None = None
        """The members that the last progress report listed as done."""


class KeyringCommands:
    """The keyring commands submitted on this node that have not finished yet.

    A command is multicast once every member has reported its keys, and again if it was delivered
    before that point. Responses reflect what the members have on disk. Keys are changed only by
    `Rotation`, when the command is delivered.
    """

    __slots__ = ("_validator", "_pending", "_member_keys", "effects")

    def __init__(self, member_keys: MemberKeys, validator: CommandValidator) -> None:
        self._member_keys = member_keys
        self._validator = validator
        self._pending: list[_PendingCommand] = []
        self.effects: list[Effect] = []

    # -- called by Rotation ------------------------------------------------------------------------

    def submit(self, command: KeyringRequested, keys: Authkeys, now: Nanos) -> None:
        """Accept a command. Its response is emitted as an effect, now or later."""
        action = _ORDER_BY_VERB.get(command.verb)
        if command.verb == Verb.SHOW:
            self._respond(
                command, CsError.OK, keyring_status(self._member_keys, self._validator.nodes, keys)
            )
        elif action is None:
            self._respond(
                command,
                CsError.NOT_SUPPORTED,
                {"text": f"keyring operation {command.verb} is not supported by this daemon"},
            )
        elif len(self._pending) >= KEYRING_COMMANDS_MAX:
            text = (
                f"too many pending keyring commands (maximum {KEYRING_COMMANDS_MAX}): try "
                "again later"
            )
            self._respond(command, CsError.TRY_AGAIN, {"text": text})
        else:
            self._pending.append(_PendingCommand(command, action, now))
            self.step(keys)

    def ordered(self, message: KeyCommand, rejection: str | None) -> Authkey | None:
        """Handle the delivery of one of our commands, and return the key if it installs one.

        `rejection` is the reason why the command has no effect, or "" if it has one. None means
        that it was delivered before all members had reported, and must be resent.
        """
        for pending in self._pending:
            if pending.phase is not _Phase.SENT:
                continue
            if (pending.action, pending.kid) != (message.action, message.kid):
                continue
            if rejection is None:
                pending.phase = _Phase.READY
            elif rejection:
                self._finish(pending, CsError.BUSY, {"text": rejection})
            else:
                pending.phase = _Phase.RUNNING
                return pending.key
            break
        return None

    def step(self, keys: Authkeys) -> None:
        """Send the commands that are ready, report progress and complete the finished ones."""
        if not self._member_keys.is_complete:
            return
        for pending in list(self._pending):
            if pending.phase is _Phase.RUNNING:
                self._track_progress(pending)
            if pending.phase is _Phase.READY:
                self._send(pending, keys)

    @property
    def deadline(self) -> Nanos | None:
        """When the next command times out, or None."""
        return min((pending.deadline for pending in self._pending), default=None)

    def expire(self, now: Nanos) -> None:
        """Fail the commands that have timed out."""
        for pending in list(self._pending):
            if pending.deadline <= now:
                self._finish(pending, CsError.TIMEOUT, self._timeout_response(pending))

    # -- helpers -----------------------------------------------------------------------------------

    def _send(self, pending: _PendingCommand, keys: Authkeys) -> None:
        try:
            pending.kid, pending.key = self._validator.check(pending.action, pending.command, keys)
        except CommandRejected as rejection:
            body: dict[str, object] = {"text": str(rejection), "missing": rejection.nodes}
            self._finish(pending, rejection.error, body)
            return
        pending.phase = _Phase.SENT
        body_bytes = encode_key_command(KeyCommand(pending.action, pending.kid))
        self.effects.append(Multicast(GROUP_EXTENSION, encode_keyring(body_bytes)))

    def _track_progress(self, pending: _PendingCommand) -> None:
        member_keys = self._member_keys
        if pending.action is KeyAction.INSTALL and self._was_interrupted(pending.kid):
            pending.phase = _Phase.READY
            return
        missing = self._missing(pending)
        done = [node for node in member_keys.members if node not in missing]
        if not missing:
            self._finish(pending, CsError.OK, self._success_response(pending))
        elif done != pending.done:
            pending.done = done
            body: dict[str, object] = {
                "kid": pending.kid.hex(),
                "done": done,
                "missing": missing,
            }
            command = pending.command
            self.effects.append(Progress(command.client, command.request, body))

    def _was_interrupted(self, kid: bytes) -> bool:
        """Return True if a membership change occurred before any node had the new key."""
        member_keys = self._member_keys
        return member_keys.wanted != kid and not any(
            kid in held.accepted for held in member_keys.reports.values()
        )

    def _missing(self, pending: _PendingCommand) -> list[NodeId]:
        member_keys, kid = self._member_keys, pending.kid
        match pending.action:
            case KeyAction.INSTALL:
                return member_keys.missing_key(kid)
            case KeyAction.USE:
                return member_keys.not_using(kid)
            case KeyAction.REMOVE:
                return member_keys.not_retired(kid)

    def _success_response(self, pending: _PendingCommand) -> dict[str, object]:
        body: dict[str, object] = {
            "kid": pending.kid.hex(),
            "done": list(self._member_keys.members),
            "missing": [],
            "absent": self._validator.absent(),
        }
        if pending.action is KeyAction.REMOVE:
            body["by_hand"] = self._validator.locked_out()
        return body

    def _timeout_response(self, pending: _PendingCommand) -> dict[str, object]:
        member_keys = self._member_keys
        body: dict[str, object] = {"kid": pending.kid.hex(), "absent": self._validator.absent()}
        silent = [node for node in member_keys.members if node not in member_keys.reports]
        if silent or not member_keys.members:
            body |= {
                "text": "timed out waiting for these nodes to report their keys",
                "missing": silent,
            }
        else:
            missing = self._missing(pending)
            text = "timed out waiting for these nodes to acknowledge: check their logs"
            body |= {"text": text, "missing": missing}
            body["done"] = [node for node in member_keys.members if node not in missing]
        return body

    def _finish(self, pending: _PendingCommand, error: CsError, body: dict[str, object]) -> None:
        self._pending.remove(pending)
        self._respond(pending.command, error, body)

    def _respond(self, command: KeyringRequested, error: CsError, body: dict[str, object]) -> None:
        self.effects.append(CommandResult(command.client, command.request, error, body))


# -- Transfer of keys ------------------------------------------------------------------------------
# A key is resent a bounded number of times, until the recipient reports over the ring that it has
# it. Only one key per peer is reassembled at a time.


@dataclass(slots=True)
class KeyTransfer:
    """The state of sending one authkey to one node."""

    kid: bytes
    is_active: bool
    due: Nanos
    attempts_left: int
    """The number of attempts remaining."""


class KeyTransfers:
    """The outgoing authkey transfers, at most one per node."""

    __slots__ = ("_by_node",)

    def __init__(self) -> None:
        self._by_node: dict[NodeId, KeyTransfer] = {}

    def start(self, node: NodeId, transfer: KeyTransfer) -> None:
        """Start `transfer`, unless the same one is already in progress for `node`."""
        existing = self._by_node.get(node)
        if existing is None or (existing.kid, existing.is_active) != (
            transfer.kid,
            transfer.is_active,
        ):
            self._by_node[node] = transfer

    def drop(self, node: NodeId) -> None:
        """Cancel the transfer to `node`, if any."""
        self._by_node.pop(node, None)

    @property
    def deadline(self) -> Nanos | None:
        """When the next attempt is due, or None."""
        return min(
            (transfer.due for transfer in self._by_node.values() if transfer.attempts_left),
            default=None,
        )

    def take(self, now: Nanos) -> list[tuple[NodeId, KeyTransfer]]:
        """Return the transfers that are due, and schedule their next attempt.

        An exhausted transfer is kept, so that `start` does not begin it again.
        """
        due_transfers = []
        for node, transfer in self._by_node.items():
            if transfer.attempts_left and transfer.due <= now:
                transfer.due = Nanos(now + TRANSFER_RETRY_NS)
                transfer.attempts_left -= 1
                due_transfers.append((node, transfer))
        return due_transfers


class KeyAssembly:
    """Reassembles an authkey from the chunks that one peer sends."""

    __slots__ = ("_chunks", "_identity")

    def __init__(self) -> None:
        self._identity: tuple[bytes, bool, int] | None = None
        self._chunks: dict[int, bytes] = {}

    def add(self, record: Rotate) -> bytes | None:
        """Add a chunk and return the key if complete; raise `WireError` for an invalid size."""
        if not AUTHKEY_BYTES_MIN <= record.size <= AUTHKEY_BYTES_MAX:
            raise WireError(
                f"invalid authkey size {record.size}: expected {AUTHKEY_BYTES_MIN} to "
                f"{AUTHKEY_BYTES_MAX} bytes"
            )
        identity = record.kid, record.is_active, record.size
        if identity != self._identity:
            self._identity = identity
            self._chunks.clear()
        self._chunks[record.start] = record.chunk
        key = b"".join(chunk for _, chunk in sorted(self._chunks.items()))
        if len(key) < record.size:
            return None
        self._identity = None
        self._chunks.clear()
        return key
