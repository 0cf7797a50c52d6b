"""The replies to a proxy's writes, for which the log has only a ticket.

Large results travel in parts. The client asks for each part by repeating its write, so it cannot
send new commands faster than it reads their results.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from unisono._base.errors import CsError, ObjectDeleted, Unavailable, UnisonoError
from unisono._base.limits import MIB
from unisono.replicated._client.class_calls import (
    describe_lost_result,
    encode_error,
    encode_result,
    find_window,
)
from unisono.replicated._client.remote import wire
from unisono.replicated._limits import RESULT_BYTES_MAX
from unisono.replicated._server.changes import release_all
from unisono.replicated._server.queries.classes import find_host
from unisono.replicated._state import outcomes
from unisono.replicated._state.class_requests import find_class_state
from unisono.replicated._state.class_tickets import Ticket, decode_ticket
from unisono.replicated._state.plain_values import encode

if TYPE_CHECKING:
    from unisono.replicated._client.handle import Handle
    from unisono.replicated._server.gateway.host import Peer

PART_BYTES: Final = MIB // 2
"""Size at which a reply ends. The result that reaches it is included."""


class HostedResults:
    """Redeems the tickets of one connection."""

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self._unsent: dict[Ticket, list[Any]] = {}
        """The results of partly answered writes, which the replica may discard in the meantime."""
        self._waiting: set[asyncio.Task[None]] = set()

    def clear(self) -> None:
        """Discard the results, because the session has left the connection."""
        self._unsent.clear()

    def send(self, write: wire.Write, outcome: bytes, results: list[Any] | None) -> None:
        """Reply to a write, given its recorded outcome, and `find_results` if it has just run."""
        tickets = outcomes.decode_results(outcome)
        try:
            (ticket,) = map(decode_ticket, tickets)
        except (ValueError, TypeError, struct.error):  # the number was used for something else
            self._peer.reply(write.id, outcome)
            return
        member = self._peer.host.member
        handle = member.hosts.find(write.name)
        if (unsent := self._unsent.pop(ticket, None)) is not None:
            self._send_part(write, ticket, unsent)
        elif results is not None and write.name not in member.catalog.objects:
            self._send_part(write, ticket, results)
        elif results is not None and handle is not None:
            self._answer(write, ticket, results, handle)
        elif handle is not None and handle.can_redeem(ticket):
            self._redeem(write, ticket, handle)
        else:
            self._defer(self._wait_for_host(write, ticket))

    def _defer(self, answer: Coroutine[Any, Any, None]) -> None:
        if len(self._waiting) < wire.WRITE_WINDOW:
            self._waiting.add(task := asyncio.create_task(answer))
            task.add_done_callback(self._waiting.discard)
        else:
            answer.close()
            self._peer.refuse(CsError.TRY_AGAIN, "too many writes are waiting for their host")

    async def _wait_for_host(self, write: wire.Write, ticket: Ticket) -> None:
        query = self._peer.create_query(write.kind, write.name)
        query.release = release_all  # the wait also ends if the client has disconnected
        if write.name not in query.catalog.objects:  # a host would create it again
            self._fail(write, Unavailable("the object has been deleted"))
            return
        try:
            state = find_class_state(query.catalog, write.name)
            class_name = state.program.name if state else ""
            handle = await find_host(query, class_name, Unavailable, creates=False)
        except Exception as error:  # noqa: BLE001  # the class's constructor may have raised it
            self._fail(write, error)
        else:
            self._redeem(write, ticket, handle)

    def _redeem(self, write: wire.Write, ticket: Ticket, handle: Handle[Any]) -> None:
        try:
            results = handle.machine.results.get(ticket.client, ticket.number)
        except UnisonoError as error:
            self._fail(write, error)
        else:
            self._answer(write, ticket, results or [], handle)

    def _answer(
        self, write: wire.Write, ticket: Ticket, results: list[Any], handle: Handle[Any]
    ) -> None:
        """Send results once the hosts agree on them, as in Eve (Kapritsos et al., OSDI 2012).

        A command may fail on only some members, for lack of a module perhaps. The losers of the
        ballot then copy the winners' state, which would undo a write that they had acknowledged.
        """
        if handle.may_be_outvoted:
            self._defer(self._answer_when_verified(write, ticket, results, handle))
        else:
            self._send_part(write, ticket, results)

    async def _answer_when_verified(
        self, write: wire.Write, ticket: Ticket, results: list[Any], handle: Handle[Any]
    ) -> None:
        try:
            with suppress(ObjectDeleted):  # nothing is left that could contradict the results
                await handle.verify()
        except Exception as error:  # noqa: BLE001  # the class may have caused it
            if handle.failure is None:  # the member is stopping, so another has to answer
                self._peer.refuse(CsError.TRY_AGAIN, str(error))
            else:  # the rebuilt replica has the results that count
                await self._wait_for_host(write, ticket)
        else:
            self._send_part(write, ticket, results)

    def _fail(self, write: wire.Write, error: Exception) -> None:
        self._peer.send(wire.Failed(write.id, outcomes.encode_error(describe_lost_result(error))))

    def _send_part(self, write: wire.Write, ticket: Ticket, results: list[Any]) -> None:
        peer = self._peer
        if not results:
            peer.reply(write.id, encode([[None] * (ticket.offset + 1 - write.skip), ()]))
            return
        is_congested = peer.stream.unsent_bytes > PART_BYTES
        part = [] if is_congested else _encode_part(results[write.skip :])
        if write.skip + len(part) < len(results) and peer.stream.is_open:
            self._unsent[ticket] = results
            window = find_window(is_embedded=peer.identity.is_privileged)
            while sum(map(len, self._unsent.values())) > window:
                del self._unsent[next(iter(self._unsent))]
        peer.reply(write.id, encode([part, ()]) if part else b"")


def _encode_part(results: list[Any]) -> list[Any]:
    part, size = [], 0
    for result in results:
        try:
            is_failure = type(result) is outcomes.Failure
            outcome = encode_error(result.error) if is_failure else encode_result(result)
        except UnisonoError as error:
            outcome = _encode_unsendable(error)
        if type(outcome) is bytes:
            size += len(outcome)
            if len(outcome) > RESULT_BYTES_MAX:
                outcome = _encode_unsendable(f"{len(outcome)} bytes (maximum {RESULT_BYTES_MAX})")
        part.append(outcome)
        if size >= PART_BYTES:
            break
    return part


def _encode_unsendable(reason: object) -> bytes:
    problem = f"the command has been executed, but its result cannot be sent: {reason}"
    return encode_error(UnisonoError(problem))
