"""The local daemon as a program sees it."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeAlias
from weakref import WeakSet

from unisono._base.errors import ConnectionLost, CsError, UsageError, WireError, error_from_code
from unisono._base.ids import NodeId
from unisono._base.values import Member
from unisono._client.aio.backend import Connection, now
from unisono._client.aio.backend import Lock as Turn
from unisono._client.aio.group import Group
from unisono._client.aio.session import open_session, wait_until
from unisono._client.core import Answer, Core, cs_error
from unisono._client.discovery import find_instance, read_protocol

if TYPE_CHECKING:
    from unisono.replicated._aio.interfaces import OpenObject
    from unisono.replicated._aio.locks import Barrier, Leader, Lock
    from unisono.replicated._aio.objects import ReplicatedContextManager, S, Writes
    from unisono.replicated._aio.replica import Watch

TIMEOUT_SECONDS: Final = 15.0
Question: TypeAlias = Callable[[Core], int]


# -- only with an event loop -----------------------------------------------------------------------


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    protocol: str = "auto",
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """The local daemon, to be opened by `async with`.

    * `instance`: its directory; by default the environment variable UNISONO_INSTANCE, else the
      daemon of this machine.
    * `protocol`: `"stream"` (unisonod only), `"qb"` (also Corosync), or `"auto"`.
    * `reconnect`: when the daemon is lost, connect again and report a `Gap`.
    * `timeout`: seconds for connecting, joining, leaving and questions.
    """
    return Node(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)


# -- the node --------------------------------------------------------------------------------------


class Node:
    """A connection to the local daemon, and the groups opened through it."""

    __slots__ = (
        "_connection",
        "_directory",
        "_protocol",
        "_reopening",
        "_groups",
        "_hang_seconds_max",  # only with an event loop
        "_objects",  # only with an event loop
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
        self._objects: set[OpenObject] = set()  # only with an event loop
        self._hang_seconds_max: float | None = None  # only with an event loop

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._close_objects()  # only with an event loop
        self.close()

    async def open(self) -> None:
        """Connect; ConnectionLost when there is no daemon, ClusterError when it refuses."""
        if self._connection is not None:
            raise UsageError("open already")
        self._connection = await self._open_connection(now() + self._timeout)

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

    # -- only with an event loop -------------------------------------------------------------------

    def replicated(
        self,
        name: str | bytes,
        kind: type[S],
        *,
        writes: Writes = "majority",
        nodes: int | None = None,
        file: str | os.PathLike[str] | None = None,
        watch: Watch | None = None,
    ) -> ReplicatedContextManager[S]:
        """An object with equal copies in all processes that open it under this name.

        `carts = await node.replicated("carts", Dict)` keeps it open as long as this node; with
        `async with` it is closed at the end of the block. Either way it is in step then: it has
        what the others have. Connect with `reconnect=True`, so that it outlives the daemon.

        * `kind`: one of `unisono.replicated`, or your own subclass of `Replicated`.
        * `writes`: `"majority"`, so that nothing that was confirmed is lost while most of the nodes
          are there; or `"always"`, in every partition: then `kind` needs a method `merge`.
        * `nodes`: on how many nodes there are copies, if not on all of the configuration. A new
          object begins when all of them are there.
        * `file`: where this process keeps its copy on disk. What was confirmed is then on the disks
          of most nodes, and survives even if all lose their power.
        * `watch`: called with each View, Ring, Gap, Synced and Waiting.

        What cannot take part is told by the `await`: UsageError if the others run another version
        of the class.
        """
        from unisono.replicated._aio.locks import start_coordination
        from unisono.replicated._aio.objects import ReplicatedContextManager

        opening = ReplicatedContextManager(
            self, name, kind, writes=writes, nodes=nodes, file=file, watch=watch
        )
        start_coordination(self, name, nodes)
        return opening

    async def _close_objects(self) -> None:
        """Close all replicated objects; those with a file can be read by later versions then."""
        for each in sorted(self._objects, key=lambda each: each.name):
            await each.close()

    def lock(self, name: str, *, ttl: float | None = None, nodes: int | None = None) -> Lock:
        """A lock of the whole cluster: `async with node.lock("report"):`.

        It is held as long as the block runs and the process lives; with `ttl`, no longer than so
        many seconds. All locks are one replicated object: it begins when programs on all nodes have
        used a lock or opened any object; `nodes` as in `replicated`.
        """
        from unisono.replicated._aio.locks import Lock

        return Lock(self, name, ttl=ttl, nodes=nodes)

    def leader(self, name: str, *, nodes: int | None = None) -> Leader:
        """Take part in an election: `async for leader in node.leader("scheduler"):`."""
        from unisono.replicated._aio.locks import Leader

        return Leader(self, name, nodes=nodes)

    def barrier(self, name: str, parties: int, *, nodes: int | None = None) -> Barrier:
        """Wait for others: `await node.barrier("loaded", 3).wait()` returns when three wait."""
        from unisono.replicated._aio.locks import Barrier

        return Barrier(self, name, parties, nodes=nodes)

    # -- questions ---------------------------------------------------------------------------------

    async def members(self, group: str | bytes) -> tuple[Member, ...]:
        """The members of any group, as the local daemon knows them now."""
        name = group.encode() if isinstance(group, str) else group
        connection, answer = await self._ask(lambda core: core.ask_members(name))
        return connection.core.read_members(answer.body)

    async def status(self) -> dict[str, Any]:
        """The status of the daemon, as `unisono status --json`; NOT_SUPPORTED over libqb."""
        _, answer = await self._ask(lambda core: core.ask_status())
        try:
            status = json.loads(answer.body)
        except ValueError as reason:
            raise WireError(f"the daemon's status is not JSON: {reason}") from reason
        return dict(status)

    async def metrics(self) -> str:
        """The numbers of `status` for Prometheus, as text; needs the package prometheus-client."""
        try:
            from unisono._client.metrics.exposition import expose
        except ImportError:
            raise UsageError("metrics need one more package: prometheus-client") from None
        from unisono._client.metrics.metric_table import measure_status

        return expose(measure_status(await self.status()))[0].decode()

    async def _open_connection(self, deadline: float) -> Connection:
        """A further connection to the same daemon, greeted: one for each group."""
        connection, self._protocol = await open_session(self._directory, self._protocol, deadline)
        return connection

    @property
    def _opened(self) -> Connection:
        if self._connection is None:
            raise UsageError("not open: use it within `async with node:`")
        return self._connection

    async def _ask(self, question: Question) -> tuple[Connection, Answer]:
        deadline = now() + self._timeout
        connection = self._opened
        try:
            return connection, await _ask_once(connection, question, deadline)
        except ConnectionLost:
            if not self._reconnect:
                raise
        async with self._reopening:  # one does it for all
            if self._connection is connection:
                found = await self._open_connection(deadline)
                connection.close()
                if self._connection is connection:
                    self._connection = found
                else:  # closed meanwhile
                    found.close()
        connection = self._opened
        return connection, await _ask_once(connection, question, deadline)


async def _ask_once(connection: Connection, question: Question, deadline: float) -> Answer:
    core = connection.core
    core.check()
    number = connection.order(lambda: question(core), deadline)
    try:
        await connection.flush(deadline)
        await wait_until(connection, lambda: core.has_answer(number), deadline)
    finally:
        answer = core.forget(number)
    assert answer is not None
    if answer.error != CsError.OK:
        raise error_from_code(cs_error(answer.error))
    return answer
