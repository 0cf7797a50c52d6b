"""Calls and implementations that contradict their declarations. `make check` passes this to mypy.

Each `type: ignore` marks a mistake that mypy must report, since it rejects an unused one.
"""

from typing import assert_type

from unisono.store.client.aio.session import Session
from unisono.store.client.remote.requests import WriteDestination
from unisono.store.client.sync.session import Session as BlockingSession
from unisono.store.server.queries import Query, answers
from unisono.store.state.commands import ObjectState, command, query, table_command
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.wire.calls import (
    CounterCalls,
    DictCalls,
    LeaseCalls,
    LockCalls,
    QueueCalls,
    as_row,
    make_step,
)


async def call_with_asyncio(session: Session, to: WriteDestination) -> None:
    assert_type(await session.write(to, DictCalls.expire, ("key", 1)), bool)
    assert_type(await session.read(DictCalls.get, "name", ("key",)), bytes | None)
    assert_type(await session.command(QueueCalls.purge, "name", (True, 1)), tuple[int, int | None])
    await session.write(to, DictCalls.expire, ("key", "1"))  # type: ignore[misc]  # not an int
    await session.write(to, DictCalls.expire, ("key",))  # type: ignore[misc]  # too few
    await session.write(to, DictCalls.get, ("key",))  # type: ignore[call-overload]  # a query
    await session.read(DictCalls.count, "", ("",), bytes.hex)  # type: ignore[arg-type]  # gets int
    session.clean_up(LockCalls.leave, "name", (1, 2), lease=1)  # type: ignore[misc]  # too many
    make_step(QueueCalls.discard, b"name", ("1",))  # type: ignore[misc]  # not an int


def call_with_threads(session: BlockingSession) -> str:
    session.read(DictCalls.get, "name", (1,))  # type: ignore[misc]  # not an encoded key
    return session.read(DictCalls.count, "name", ("",))  # type: ignore[return-value]  # an int


class Mistaken(ObjectState):
    @command(CounterCalls.add)  # type: ignore[arg-type]  # takes or gives str
    def takes_another_type(self, amount: str) -> int:
        return len(amount)

    @query(CounterCalls.get)  # type: ignore[arg-type]  # takes or gives str
    def returns_another_type(self) -> str:
        return ""

    @command(QueueCalls.purge)
    def swaps_fields(self, _has_failed: bool, last: int | None) -> tuple[int, int | None]:
        return as_row((last, 0))  # type: ignore[return-value]  # swapped

    @table_command(LockCalls.arrive)  # type: ignore[arg-type]  # no count
    def takes_too_few(self, _session: LeaseRecord, _name: bytes, number: int) -> bool:
        return number > 0


@answers(LeaseCalls.get)  # type: ignore[arg-type]  # takes or gives str
async def answer_with_another_type(_query: Query, lease: int) -> str:
    return str(lease)
