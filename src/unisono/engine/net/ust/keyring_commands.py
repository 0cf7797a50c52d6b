"""Tracks operators' keyring commands from submission to the last acknowledgement.

A command is multicast once every member has reported its keys, and again if it was delivered before
that point. Responses reflect what the members have on disk. Keys are changed only by `rotation`,
when the command is delivered.
"""

from enum import Enum
from typing import Final

from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.limits import KEYRING_SECONDS_MAX
from unisono.engine.keyring_interface import KeyringRequested
from unisono.engine.limits import KEYRING_COMMANDS_MAX
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.engine.net.ust.checks import CommandRejected, CommandValidator, keyring_status
from unisono.engine.net.ust.keyring_messages import CommandResult, Effect, Progress
from unisono.engine.net.ust.member_keys import MemberKeys
from unisono.engine.ring_interface import Multicast
from unisono.engine.wire.service.extension import encode_keyring
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.engine.wire.service.keyring import KeyAction, KeyCommand, encode_key_command
from unisono.engine.wire.stream_protocol import Verb

_ORDER_BY_VERB: Final[dict[int, KeyAction]] = {
    Verb.INSTALL: KeyAction.INSTALL,
    Verb.USE: KeyAction.USE,
    Verb.REMOVE: KeyAction.REMOVE,
}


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
    """The keyring commands submitted on this node that have not finished yet."""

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
