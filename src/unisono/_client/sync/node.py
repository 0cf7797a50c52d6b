# Generated from src/unisono/_client/aio/node.py by tools/generate_blocking.py: edit that file.
"""The local daemon as a program sees it."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self, TypeAlias
from weakref import WeakSet

from unisono._base.errors import ConnectionLost, CsError, UsageError, WireError, error_from_code
from unisono._base.ids import NodeId
from unisono._base.values import Member
from unisono._client.core import Answer, Core, cs_error
from unisono._client.discovery import find_instance, read_protocol
from unisono._client.sync.backend import Connection, now
from unisono._client.sync.backend import Lock as Turn
from unisono._client.sync.group import Group
from unisono._client.sync.session import open_session, wait_until

TIMEOUT_SECONDS: Final = 15.0
Question: TypeAlias = Callable[[Core], int]


# -- the node --------------------------------------------------------------------------------------


class Node:
    """A connection to the local daemon, and the groups opened through it."""

    __slots__ = (
        "_connection",
        "_directory",
        "_protocol",
        "_reopening",
        "_groups",
        "_reconnect",
        "_timeout",
    )

    def __init__(
        self,
        instance: str | os.PathLike[str] | None,
        *,
        protocol: str,
        reconnect: bool,
        timeout: float,
    ) -> None:
        self._directory = find_instance(instance)
        self._protocol = read_protocol(protocol)
        self._connection: Connection | None = None
        self._reopening = Turn()
        self._reconnect = reconnect
        self._timeout = timeout
        self._groups: WeakSet[Group] = WeakSet()
        """Groups that are joined through this object, and not forgotten."""

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def open(self) -> None:
        """Connect; ConnectionLost when there is no daemon, ClusterError when it refuses."""
        if self._connection is not None:
            raise UsageError("open already")
        self._connection = self._open_connection(now() + self._timeout)

    def close(self) -> None:
        """Close the connection, and each group that is still joined."""
        # By name: the daemon hears of equal courses of events in equal order.
        for group in sorted(self._groups, key=lambda group: group.name):
            group.close()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    @property
    def node_id(self) -> NodeId:
        """The id of the local node."""
        return self._opened.core.me.node_id

    @property
    def protocol(self) -> str:
        """How this object speaks to the daemon: "stream" or "qb" ("auto" before it is open)."""
        return self._protocol.value

    def group(self, name: str | bytes, *, rings: bool = False) -> Group:
        """A group by name (text is UTF-8, at most 128 bytes), not joined yet.

        With `rings` its events include changes of the ring of daemons below.
        """
        return Group(self, name.encode() if isinstance(name, str) else name, rings=rings)

    # -- questions ---------------------------------------------------------------------------------

    def members(self, group: str | bytes) -> tuple[Member, ...]:
        """The members of any group, as the local daemon knows them now."""
        name = group.encode() if isinstance(group, str) else group
        connection, answer = self._ask(lambda core: core.ask_members(name))
        return connection.core.read_members(answer.body)

    def status(self) -> dict[str, Any]:
        """The status of the daemon, as `unisono status --json`; NOT_SUPPORTED over libqb."""
        _, answer = self._ask(lambda core: core.ask_status())
        try:
            status = json.loads(answer.body)
        except ValueError as reason:
            raise WireError(f"the daemon's status is not JSON: {reason}") from reason
        return dict(status)

    def metrics(self) -> str:
        """The numbers of `status` for Prometheus, as text; needs the package prometheus-client."""
        try:
            from unisono._client.metrics.exposition import expose
        except ImportError:
            raise UsageError("metrics need one more package: prometheus-client") from None
        from unisono._client.metrics.metric_table import measure_status

        return expose(measure_status(self.status()))[0].decode()

    def _open_connection(self, deadline: float) -> Connection:
        """A further connection to the same daemon, greeted: one for each group."""
        connection, self._protocol = open_session(self._directory, self._protocol, deadline)
        return connection

    @property
    def _opened(self) -> Connection:
        if self._connection is None:
            raise UsageError("not open: use it within `with node:`")
        return self._connection

    def _ask(self, question: Question) -> tuple[Connection, Answer]:
        deadline = now() + self._timeout
        connection = self._opened
        try:
            return connection, _ask_once(connection, question, deadline)
        except ConnectionLost:
            if not self._reconnect:
                raise
        with self._reopening:  # one does it for all
            if self._connection is connection:
                found = self._open_connection(deadline)
                connection.close()
                if self._connection is connection:
                    self._connection = found
                else:  # closed meanwhile
                    found.close()
        connection = self._opened
        return connection, _ask_once(connection, question, deadline)


def _ask_once(connection: Connection, question: Question, deadline: float) -> Answer:
    core = connection.core
    core.check()
    number = connection.order(lambda: question(core), deadline)
    try:
        connection.flush(deadline)
        wait_until(connection, lambda: core.has_answer(number), deadline)
    finally:
        answer = core.forget(number)
    assert answer is not None
    if answer.error != CsError.OK:
        raise error_from_code(cs_error(answer.error))
    return answer
