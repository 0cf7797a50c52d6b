# Generated from src/unisono/ais/_client/aio/session.py by tools/generate_blocking.py.
"""What a program has of the AIS services, and everything that is opened through it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from types import TracebackType
from typing import Any, Self

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._client.discovery import find_instance
from unisono._client.sync.retry import retry
from unisono.ais._client.core import Refusal, is_busy
from unisono.ais._client.inbox import CLUSTER
from unisono.ais._client.sync.backend import now
from unisono.ais._client.sync.checkpoints import Checkpoint
from unisono.ais._client.sync.events import Channel
from unisono.ais._client.sync.link import TIMEOUT_SECONDS, Link
from unisono.ais._client.sync.locks import Lock, Resource
from unisono.ais._client.sync.notices import Notices
from unisono.ais._client.sync.queues import Group, Queue
from unisono.ais._client.values import QUEUE, Name, encoded, nanoseconds, table
from unisono.ais._wire.ckpt import CheckpointAttributes
from unisono.ais._wire.clm import (
    LOCAL_NODE,
    ClusterNode,
    ClusterView,
    GetNode,
    StopTracking,
    Track,
    TrackCluster,
)
from unisono.ais._wire.identity import Entry
from unisono.ais._wire.msg import NO_REPLY, PRIORITIES, QueueAttributes, Replied, Send
from unisono.ais._wire.objects import Kind, SetPolicy, Unlink


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    timeout: float = TIMEOUT_SECONDS,
    reconnect: bool = True,
) -> Session:
    """The AIS services of this node, to be opened by `with`.

    * `instance`: the directory of the daemon; by default the environment variable UNISONO_INSTANCE,
      else the daemon of this machine.
    * `timeout`: seconds that a request may take, besides what it waits for on purpose. While the
      cluster has no quorum, requests wait so long, and then fail with TRY_AGAIN.
    * `reconnect`: when the daemon starts again, go on with all that was open. Each request is done
      once. Locks are lost: what the session is asked within their `with` fails from then on.
    """
    return Session(instance, timeout, reconnect=reconnect)


class Session(Link):
    """A program's connection. All that it opened or locked ends with it."""

    def __init__(
        self, instance: str | os.PathLike[str] | None, timeout: float, *, reconnect: bool = False
    ) -> None:
        super().__init__(find_instance(instance), timeout, reconnects=reconnect)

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

    @property
    def node_id(self) -> int:
        """The id of the local node."""
        welcome = self.connection.core.welcome
        assert welcome is not None
        return welcome.node

    # -- what holds for the whole connection -------------------------------------------------------

    @property
    def lost(self) -> ClusterError | None:
        """Why the program cannot rely on its locks: the connection has ended, or quorum is gone."""
        return self.connection.core.doubt

    def wait_lost(self, timeout: float | None = None) -> ClusterError:
        """Until `lost` says something: stop then what locks protect. ClusterError TIMEOUT."""
        connection = self.connection
        deadline = None if timeout is None else now() + timeout
        while True:
            seen = connection.core.version
            if (reason := connection.core.doubt) is not None:
                return reason
            connection.progress(seen, deadline)

    def ask(self, request: Any, wait: float | None = 0.0) -> Any:
        """The result of a request of `unisono.ais._wire`; again while the cluster is busy.

        `wait`: seconds that the service may wait before it answers; None: as long as it takes.
        Refusal, ConnectionLost, ClusterError TIMEOUT.
        """
        deadline = now() + self.timeout
        attempt = partial(self.ask_once, request, None if wait is None else deadline + wait)
        return retry(attempt, is_busy, deadline)

    def end(self, request: Any) -> None:
        """Give something back; without quorum that is done later, and not waited for."""
        connection = self.connection
        try:
            self.ask_here(connection, request, now() + self.timeout)
        except ConnectionLost:
            if not self.reconnects:
                raise  # else it has ended with the connection, and nobody opens it again
        except Refusal as reason:
            if reason.code is not CsError.TRY_AGAIN:
                raise
            connection.order(lambda: connection.core.owe(request))

    # -- objects -----------------------------------------------------------------------------------

    def checkpoint(
        self,
        name: Name,
        *,
        create: CheckpointAttributes | None = table(),  # noqa: B008  a constant
        writes: bool = True,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Checkpoint:
        """Data that outlives this program and its node, to be opened by `with`.

        * `create`: how large it can become, if it is not there yet; None: it has to be there.
        * `policy`: who else may use it, if it is created; by default the same user and group.
        * `expect`: whom this program accepts as its owner; by default everybody.
        """
        return Checkpoint(self, encoded(name), create, writes, tuple(policy), tuple(expect))

    def channel(
        self,
        name: Name,
        *,
        create: bool = True,
        publishes: bool = True,
        subscribes: bool = True,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Channel:
        """A channel for events, to be opened by `with`; open it only for what you may do."""
        flags = publishes | subscribes << 1 | create << 2
        return Channel(self, encoded(name), flags, tuple(policy), tuple(expect))

    def queue(
        self,
        name: Name,
        *,
        create: QueueAttributes | None = QUEUE,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Queue:
        """A queue, to be read by this program alone, and opened by `with`."""
        return Queue(self, encoded(name), create, tuple(policy), tuple(expect))

    def group(self, name: Name) -> Group:
        """A group of queues: one name for several."""
        return Group(self, encoded(name))

    def resource(
        self,
        name: Name,
        *,
        create: bool = True,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Resource:
        """What can be locked, to be opened by `with`; for one lock `lock` is enough."""
        return Resource(self, encoded(name), create, tuple(policy), tuple(expect))

    def lock(
        self,
        name: Name,
        *,
        shared: bool = False,
        timeout: float | None = None,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Lock:
        """A lock, held within `with`. It ends with this program or its node.

        After `wait_lost` somebody else may have it: stop what it protects.
        """
        resource = self.resource(name, policy=policy, expect=expect)
        return Lock(self, resource, owns=True, shared=shared, timeout=timeout)

    def unlink(self, kind: Kind, name: Name, *, as_admin: bool = False) -> None:
        """Free a name at once; the object lives until nobody has it open."""
        self.ask(Unlink(kind, encoded(name), as_admin))

    def set_policy(self, kind: Kind, name: Name, policy: Sequence[Entry]) -> None:
        """Who may use an object from now on; openings that it does not admit end."""
        self.ask(SetPolicy(kind, encoded(name), tuple(policy)))

    # -- messages ----------------------------------------------------------------------------------

    def send(
        self,
        to: Name,
        data: bytes,
        *,
        priority: int = PRIORITIES - 1,
        type: int = 0,  # noqa: A002  the field's name
        expect: Sequence[Entry] = (),
    ) -> None:
        """Put a message into a queue, or into one that a group chooses; 0 is the first priority.

        `expect`: whom this program accepts as the queue's owner and reader.
        """
        self.ask(Send(encoded(to), data, priority, type, expect=tuple(expect)))

    def call(
        self,
        to: Name,
        data: bytes,
        *,
        timeout: float = TIMEOUT_SECONDS,
        priority: int = PRIORITIES - 1,
        type: int = 0,  # noqa: A002  the field's name
        reply_bytes_max: int = 1 << 16,
        expect: Sequence[Entry] = (),
    ) -> Replied:
        """The same, and wait for the reply. ClusterError TIMEOUT, also when none can come."""
        assert reply_bytes_max != NO_REPLY
        request = Send(
            encoded(to), data, priority, type, 0, b"", reply_bytes_max, tuple(expect),
            nanoseconds(timeout),
        )  # fmt: skip
        replied: Replied = self.ask(request, timeout)
        return replied

    # -- members of the cluster --------------------------------------------------------------------

    def node(self, node_id: int = LOCAL_NODE) -> ClusterNode:
        """A member; by default the local node."""
        node: ClusterNode = self.ask(GetNode(node_id))
        return node

    def view(self) -> ClusterView:
        """The members now; they are known without quorum, too."""
        view: ClusterView = self.ask(TrackCluster(Track.CURRENT))
        return view

    def views(self) -> Notices[ClusterView]:
        """The members at each change, to be used by `with` and `for`; one at a time."""
        return Notices(self, CLUSTER, TrackCluster(Track.CHANGES), StopTracking())
