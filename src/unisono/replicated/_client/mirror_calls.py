"""The results of a mirror's commands, from their execution until their callers have them."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from unisono.replicated._state.leases import derive_verifier
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import copy_plain

if TYPE_CHECKING:
    from unisono.replicated._client.remote.writer import Writer
    from unisono.replicated._state.class_tickets import Ticket
    from unisono.replicated._state.command_machine import CommandMachine


class MirrorCalls:
    """Keeps one client's results, which the replica itself discards if they are large.

    A replica that skips a command finds the result in an image instead, so the client must not
    acknowledge it before the call has ended. Threads call `begin` and `end` under their mutex.
    """

    def __init__(self, writer: Writer, machine: CommandMachine[Any]) -> None:
        self._writer, self._machine = writer, machine
        self._calls: OrderedDict[object, int] = OrderedDict()
        """How many batches had been kept when each unfinished call began."""
        self._results: dict[tuple[bytes, int], tuple[int, list[Any]]] = {}
        self._count = self._discarded = 0

    def begin(self, call: object) -> None:
        """Keep the result of a command that is about to be sent."""
        self._calls[call] = self._count
        self._writer.retain(call)
        self._machine.on_results.add(self._keep)

    def end(self, call: object) -> None:
        """Undo `begin`."""
        self._writer.retained.pop(call, None)
        self._calls.pop(call, None)
        if not self._calls:
            self._machine.on_results.discard(self._keep)
        oldest = next(iter(self._calls.values()), self._count)
        if oldest > self._discarded:
            self._discarded = oldest
            for key, (count, _) in self._results.copy().items():
                if count <= oldest:
                    del self._results[key]

    def _keep(self, client: bytes, number: int, results: list[Any]) -> None:
        session = self._writer.session
        if session is not None and client == derive_verifier(session.secret):
            self._count += 1
            self._results[client, number] = self._count, results

    def take(self, ticket: Ticket) -> Any:
        """Return an executed call's result or raise its exception, or CommitUnknown if expired."""
        key = ticket.client, ticket.number
        kept = self._results.get(key)
        results = self._machine.results.get(*key) if kept is None else kept[1]
        result = None if results is None else results[ticket.offset]
        if type(result) is Failure:
            raise result.error
        return copy_plain(result)
