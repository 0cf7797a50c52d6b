"""A client's session, in which its writes take effect in order and at most once. No I/O.

Commands wait in a queue until a member can commit them. They are then batched and numbered, and
stay in `sent` until they are answered, whether or not their callers are still waiting.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from math import inf
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    CsError,
    LeaseLost,
    Unavailable,
    UsageError,
    WireError,
)
from unisono._base.holds import LEASE_ENDED, LeaseState
from unisono._os.entropy import random_bytes
from unisono.store.client import fences
from unisono.store.client.keeper import Keeper
from unisono.store.client.remote.channel import Channel
from unisono.store.client.remote.requests import ClientQuery, Command, WriteDestination
from unisono.store.limits import BATCH_BYTES, CLIENT_ITEMS_PER_BATCH_MAX, OPERATION_BYTES_MAX
from unisono.store.wire import messages
from unisono.store.wire.calls import DictCalls
from unisono.store.wire.payloads import (
    Failure,
    decode_error,
    decode_results,
    decode_value,
    join_runs,
)
from unisono.store.wire.plain_values import check_client_batch, describe_excess, encode

WRITES_IN_FLIGHT_MAX: Final = 64
BATCHES_IN_FLIGHT_MAX: Final = 4
"""The same for one object. More would only make each batch smaller."""
LEASE_SHARE: Final = 0.8
"""The part of `connect(lease=)` that a session asks for. The rest lets members move its work."""
_UNCHECKED_BYTES_MAX: Final = min(CLIENT_ITEMS_PER_BATCH_MAX // 2, OPERATION_BYTES_MAX)
"""No byte counts as more than two items, so a batch of this size is always within the limits."""
_get_call: Final = attrgetter("name", "arguments")


class Batch(Struct, eq=False):
    """A write that has a number."""

    number: int
    commands: list[Command]
    runs: bytes
    sent_at: float
    is_in_doubt: bool = True
    """Whether it may have been executed, or may yet be."""
    was_executed: bool = False
    """Whether an earlier connection is known to have delivered it."""
    is_rejected: bool = False
    """Whether the current connection has answered that the session has ended."""


class CommandWriter:
    """The queue of commands, and the session."""

    def __init__(
        self, owner: object, channel: Channel, keeper: Keeper, ids: Iterator[int], lease: float
    ) -> None:
        """`owner` identifies this client in fences. A `lease` of 0 stands for the default."""
        self.queue: deque[Command] = deque()
        self.sent: dict[int, Batch] = {}
        """By request ID, in the order of their numbers."""
        self.gates: deque[ClientQuery] = deque()
        """The reads that have to be answered before any later command is sent."""
        self.session: LeaseState | None = None
        self.watched: LeaseState | None = None
        """The last session whose end the application has to learn of, such as one with keys."""
        self.is_attached = False
        """Whether the session is on the current connection, which has carried all of `sent`."""
        self.handshake: tuple[messages.OpenSession | messages.Resume, float] | None = None
        self.expects_crowd = False
        """Whether the last batch had several callers, whose next commands should stay together."""
        self.on_refused: Callable[[Exception], object] = lambda error: None
        self._owner, self._channel, self._keeper, self._ids = owner, channel, keeper, ids
        self._lease = lease
        self._number = self._attempt = 0

    @property
    def lease_seconds(self) -> float:
        """The length of the session's lease."""
        if self.session is not None:
            return self.session.seconds
        return (self._lease or self._channel.status.lease_seconds) * LEASE_SHARE

    @property
    def has_session(self) -> bool:
        """Whether a session can be used now, as far as this client knows."""
        return self.is_attached and self.session is not None and not self.session.end_reason

    @property
    def has_callers(self) -> bool:
        """Whether an application's command has yet to be answered."""
        pending = (each for each in self.list_commands() if not each.is_done)
        return any(each.outlives_session or not each.is_clean_up for each in pending)

    def list_commands(self) -> Iterator[Command]:
        """Return the commands that are in flight or queued."""
        return chain(*[each.commands for each in self.sent.values()], self.queue)

    def flush(self, now: float, needs_session: bool) -> None:
        """Send what can be sent."""
        while self.gates and self.gates[0].is_done:
            self.gates.popleft()
        if self.session is not None and self.session.end_reason:
            if self.handshake is not None:
                return  # a member accepts one at a time
            if self.is_attached and not all(each.is_rejected for each in self.sent.values()):
                return  # the answers will tell which writes were executed
            self._leave_session()
        queue, session, channel = self.queue, self.session, self._channel
        while queue:
            first = queue[0]
            if (lease := first.destination.lease) and (session is None or lease != session.id):
                first.fail(LeaseLost(f"the command was not applied: {LEASE_ENDED}"))
            if first.is_done:
                queue.popleft()
            elif not (self.is_attached and channel.is_ready):
                break
            elif (self.sent or self.gates) and not self._has_room(first):
                break
            elif now > channel.trusted_until:
                channel.ping()
                break
            else:
                self._send_next(first, now)
        # A session that holds something follows its client, so that the member notices an exit.
        if not self.is_attached and (
            queue or self.sent or needs_session or session in self._keeper.leases
        ):
            self._attach()

    def _has_room(self, first: Command) -> bool:
        if len(self.sent) >= WRITES_IN_FLIGHT_MAX:
            return False
        if self.gates and self.gates[0].order < first.order:
            return False
        if first.destination.window and not self._fits_window(first):
            return False
        if len(self.sent) < BATCHES_IN_FLIGHT_MAX:
            return True
        if self._number - next(iter(self.sent.values())).number >= messages.WRITE_WINDOW - 1:
            return False
        may_grow = first.destination.batch_max > 1
        return not (may_grow and self.queue[-1].destination == first.destination)

    def _fits_window(self, first: Command) -> bool:
        batches = (each.commands for each in self.sent.values() if each.commands)
        count = sum(len(each) for each in batches if each[0].destination.window)
        return not count or count + len(self._gather(first)) <= first.destination.window

    def _send_next(self, first: Command, now: float) -> None:
        commands = self._gather(first) if len(self.queue) > 1 else [first]
        try:
            runs = encode(join_runs(map(_get_call, commands)))
            if len(runs) > _UNCHECKED_BYTES_MAX:
                _check_runs(runs)
        except (ClusterError, UsageError) as error:
            if len(commands) == 1:
                first.fail(error, is_silent=False)
            for each in commands:  # isolate the offending command
                each.destination = replace(each.destination, batch_max=len(commands) // 2)
            return
        assert self.session is not None
        if first.destination.keeps_lease:
            self._keeper.keep(self.session)
            self.session.is_pinned, self.watched = True, self.session
        request = next(self._ids)
        batch = self.sent[request] = Batch(self._number + 1, commands, runs, now)
        self._number += 1
        while self.queue.popleft() is not commands[-1]:
            pass
        self._transmit(request, batch)

    def _gather(self, first: Command) -> list[Command]:
        destination, commands, size = first.destination, [], 0
        gate = self.gates[0].order if self.gates else inf
        for each in self.queue:
            is_alike = each.destination is destination or each.destination == destination
            if not is_alike or each.order > gate:
                break
            if each is first or not each.is_done:
                commands.append(each)
                size += each.size
                if size >= BATCH_BYTES or len(commands) >= destination.batch_max:
                    break
        return commands

    def _transmit(self, request: int, batch: Batch) -> None:
        number = batch.number
        received = (next(iter(self.sent.values())).number if len(self.sent) > 1 else number) - 1
        if not batch.commands:
            self._channel.send(messages.Write(request, number, received))
            return
        to = batch.commands[0].destination
        tokens = self._list_tokens(to.fences) if to.fences else ()
        self._channel.send(
            messages.Write(request, number, received, tokens, to.kind, to.name, batch.runs)
        )

    def _list_tokens(self, held: tuple[fences.Fence, ...]) -> tuple[int, ...]:
        selected = fences.select(held, self._owner, self._channel.status.cluster)
        return tuple([each.token for each in selected])

    # -- the session -------------------------------------------------------------------------------

    def _attach(self) -> None:
        if self.handshake is not None or not self._channel.is_ready:
            return
        message: messages.OpenSession | messages.Resume
        if self.session is None:
            secret = random_bytes(messages.SECRET_BYTES)
            message = messages.OpenSession(next(self._ids), secret, self.lease_seconds)
        else:
            self._attempt += 1
            lease, secret = self.session.id, self.session.secret
            message = messages.Resume(next(self._ids), lease, secret, self._attempt)
            self._channel.resume_id = message.id
        self.handshake = message, self._keeper.now()
        self._channel.send(message)

    def _on_handshake(self, answer: messages.Reply | messages.Failed) -> None:
        assert self.handshake is not None
        (message, sent_at), self.handshake = self.handshake, None
        if isinstance(answer, messages.Failed):
            error = decode_error(answer.error)
            if not isinstance(error, Unavailable | CommitUnknown):
                self.on_refused(error)
            self._channel.is_ready = False
            self._channel.on_failure(OSError(str(error)))
        elif (value := decode_value(answer.value)) is None and self.session is not None:
            self._keeper.end(self.session)
        elif type(value) is not int:
            raise WireError(f"malformed session: {value!r:.40}")
        elif isinstance(message, messages.OpenSession):
            self.session = LeaseState(value, message.seconds, sent_at, message.secret)
            self._number, self.is_attached = 0, True
        else:
            self._resend(value)

    def _resend(self, executed: int) -> None:
        """Repeat the unanswered writes, now that no earlier connection can deliver them."""
        self._number = max([executed, *[each.number for each in self.sent.values()]])
        for request, batch in self.sent.items():
            batch.was_executed, batch.is_in_doubt = batch.number <= executed, True
            waiting = [each for each in batch.commands if not each.is_done]
            if not waiting or (not batch.was_executed and len(waiting) < len(batch.commands)):
                batch.commands, batch.runs = waiting, encode(join_runs(map(_get_call, waiting)))
            self._transmit(request, batch)
        self.is_attached = True

    def _leave_session(self) -> None:
        """Settle the writes of a session that has ended. Repeat those for which that is safe."""
        for request, batch in reversed([*self.sent.items()]):
            for command in reversed(batch.commands):
                if batch.is_in_doubt and not command.outlives_session:
                    command.fail(describe_doubt("the session ended before it was answered"))
                else:
                    self.queue.appendleft(command)
            del self.sent[request]
        self.is_attached, self.handshake, self.session = False, None, None

    def on_answer(self, answer: messages.Reply | messages.Failed) -> None:
        """Handle the outcome of a write or a handshake. Raises WireError."""
        if (batch := self.sent.get(answer.id)) is None:
            if self.handshake is not None and answer.id == self.handshake[0].id:
                self._on_handshake(answer)
            return
        assert self.session is not None
        if type(answer) is messages.Reply:
            self.session.on_written(batch.sent_at)
            self.expects_crowd = len(batch.commands) > 1
            results = decode_results(answer.value) if batch.commands else []
            if len(results) != len(batch.commands):
                raise WireError(f"{len(results)} results for {len(batch.commands)} commands")
            results.reverse()
            for command in batch.commands:
                if type(result := results.pop()) is Failure:
                    command.fail(_name_dict(result.error, command.destination), is_silent=False)
                else:
                    command.finish(result)
        elif answer.has_session_ended:
            is_dropped = isinstance(decode_error(answer.error), Unavailable)
            self._keeper.end(self.session)
            batch.is_rejected, batch.is_in_doubt = True, batch.was_executed or not is_dropped
            return
        else:
            for command in batch.commands:
                command.fail(decode_error(answer.error), is_silent=False)
        del self.sent[answer.id]

    def repair(self) -> None:
        """Finish moving commands between `queue` and `sent` after an interruption."""
        numbered = {command for batch in self.sent.values() for command in batch.commands}
        self.queue = deque([each for each in self.queue if each not in numbered])


def describe_doubt(reason: object) -> CommitUnknown:
    """Return the error for a command that has been sent but not answered."""
    return CommitUnknown(f"the command may or may not have been committed: {reason}")


def _check_runs(data: bytes) -> None:
    """Raise ClusterError if a batch would make the member disconnect this client."""
    if len(data) > OPERATION_BYTES_MAX:
        raise describe_excess(len(data))
    try:
        check_client_batch(data)
    except WireError as error:
        raise ClusterError(CsError.TOO_BIG, str(error)) from None


def _name_dict(error: Exception, to: WriteDestination) -> Exception:
    """Complete an error about a key, since the state of a `Dict` does not know its own name."""
    if type(error) is not UsageError or to.kind != DictCalls.kind:
        return error
    return UsageError(f"{error} (in Dict {to.name.decode(errors='backslashreplace')!r})")
