"""Leader elections for asyncio. The leader is the holder of a lock that the others follow."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from unisono._base.errors import UsageError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Member
from unisono.replicated._client.coordinator import Claim, Coordinator
from unisono.replicated._client.leases import LeasedRequest, Terms
from unisono.replicated._client.lock_checks import check_name, check_timing, raise_if_rejected
from unisono.replicated._client.locks import GetClient
from unisono.replicated._limits import LEADER_VALUE_BYTES_MAX
from unisono.replicated._state.lock_messages import ELECTIONS, Holder, LeaderState, Mode
from unisono.replicated._state.values import encode_value, value_decoder


class Leadership(NamedTuple):
    """The current result of a leader election, as yielded by `Leader` or by `Node.current_leader`.

    Example:
        >>> async for leadership in node.leader("scheduler"):
        ...     print(leadership.member.node_id, leadership.is_me)
        ...     break
        1 True
    """

    member: Member | None
    """The leader, or None if there is none or this process is partitioned. A remote client appears
    with the node ID of its member."""
    token: int
    """The fencing token, which increases with each new leader, or 0 if there is none."""
    is_me: bool
    """Whether the candidate that received this value is the leader."""
    value: Any = None
    """The value with which the leader has entered the election, such as its address."""


_NO_LEADER: Final = Leadership(None, 0, False)


class Leader:
    """A continuous leader election, created by `Node.leader` or `Node.observe_leader`.

    Iterating with `async for` makes the caller a candidate. The iterator yields a `Leadership` once
    there is a leader, and again after each change. The longest-standing candidate leads until it
    leaves the loop, closes its node or cannot renew its lease. An observer receives the same values
    without being a candidate.

    A leader that loses its lease receives a value whose `is_me` is False, and has the grace period
    to stop before the next leader starts. Keep the body of the loop short, since that value cannot
    arrive while it runs. As for `Lock`, no process's clock may run more than 10% faster than
    another's.

    Example:
        >>> async for leadership in node.leader("scheduler"):
        ...     if leadership.is_me:
        ...         print("elected")
        ...         break
        elected
    """

    def __init__(
        self,
        get_client: GetClient,
        name: str,
        *,
        lease: float | None,
        grace: float,
        value: object = None,
        is_candidate: bool = True,
    ) -> None:
        check_timing(lease=lease, grace=grace)
        data = encode_value(value)
        if len(data) > LEADER_VALUE_BYTES_MAX:
            message = f"value too large: {len(data)} bytes (maximum {LEADER_VALUE_BYTES_MAX})"
            raise UsageError(message)
        mode = Mode.CANDIDATE if is_candidate else Mode.OBSERVER
        self._get_client = get_client
        self._claim = Claim(ELECTIONS + check_name(name), mode, 1, data)
        self._lease = lease
        self._grace = grace

    def __aiter__(self) -> AsyncGenerator[Leadership, None]:
        return self._follow()

    async def _follow(self) -> AsyncGenerator[Leadership, None]:
        coordinator = await (await self._get_client()).open()
        terms = Terms(self._lease or coordinator.lease, self._grace)
        reported = _NO_LEADER
        while True:
            request = coordinator.request(self._claim, terms, None, waits=True)
            try:
                while not request.end_reason:
                    leader = _find_leader(coordinator, request)
                    if (leader.holder.token if leader.holder else 0) != reported.token:
                        is_me = (leader.client, leader.number) == (
                            coordinator.client,
                            request.number,
                        )
                        reported = _to_leadership(leader.holder, leader.value, is_me=is_me)
                        yield reported
                    elif not request.end_reason:
                        await request.wait()
            except BaseException:
                request.release()
                raise
            if reported.is_me:  # the lost request is released after its grace period
                reported = _NO_LEADER
                yield reported
            raise_if_rejected(request, "permits", 1)


async def read_leader(get_client: GetClient, name: str) -> Leadership:
    """Return the result of an election, with a linearizable read."""
    key = ELECTIONS + check_name(name)
    coordinator = await (await get_client()).open()
    for row in (await coordinator.query(key, key, is_exact=True)).rows:
        return _to_leadership(next(iter(row.holders), None), row.value, is_me=False)
    return _NO_LEADER


def _find_leader(coordinator: Coordinator, request: LeasedRequest) -> LeaderState:
    """Return the leader, as far as the process that made `request` can vouch for it."""
    request.poll()
    leader = coordinator.leaders.get(request.name)
    is_current = request.session.is_running and not request.end_reason
    if leader is None or not is_current or coordinator.is_unusable(leader):
        return LeaderState(request.name, None)
    return leader


def _to_leadership(holder: Holder | None, data: bytes, *, is_me: bool) -> Leadership:
    if holder is None:
        return _NO_LEADER
    node, pid = holder.process
    value = None
    with suppress(UsageError):  # a malformed value must not end the election
        value = value_decoder()(data)
    return Leadership(Member(NodeId(node), Pid(pid)), holder.token, is_me, value)
