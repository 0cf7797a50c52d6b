# Generated from ../aio/session.py by tools/generate_blocking.py.
"""The AIS session, through which an application opens all other objects."""

from __future__ import annotations

import os
from collections.abc import Sequence
from types import TracebackType
from typing import Self

from unisono._base.errors import ClusterError, UsageError
from unisono.ais.client.handle_table import CLUSTER
from unisono.ais.client.sync.checkpoints import Checkpoint
from unisono.ais.client.sync.events import Channel
from unisono.ais.client.sync.link import TIMEOUT_SECONDS, Link, Notices
from unisono.ais.client.sync.locks import Lock, Resource
from unisono.ais.client.sync.queues import Group, Queue
from unisono.ais.client.values import QUEUE, Name, QueueAttributes, encoded, nanoseconds, table
from unisono.ais.wire import msg
from unisono.ais.wire.ckpt import CheckpointAttributes, CheckpointFlag, OpenCheckpoint
from unisono.ais.wire.clm import (
    LOCAL_NODE,
    ClusterNode,
    ClusterView,
    GetNode,
    StopTracking,
    Track,
    TrackCluster,
)
from unisono.ais.wire.evt import OpenChannel
from unisono.ais.wire.lck import OpenResource
from unisono.ais.wire.msg import (
    NO_REPLY,
    PRIORITIES,
    OpenQueue,
    QueueFlag,
    Replied,
    Send,
)
from unisono.ais.wire.objects import Entry, Kind, SetPolicy, Unlink
from unisono.engine.client.instance import find_instance


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    timeout: float = TIMEOUT_SECONDS,
    reconnect: bool = True,
) -> Session:
    """Create a session with the local AIS daemon, to be opened with `with`.

    Args:
        instance: The daemon's instance directory. Defaults to `$UNISONO_INSTANCE`, or else to the
            system daemon.
        timeout: Maximum time per request, in seconds, not counting deliberate waits such as for a
            lock. Without quorum, requests are retried for this long and then fail with TRY_AGAIN.
        reconnect: If True, reconnect after a daemon restart and reattach to the open objects. Each
            request is still executed exactly once, but locks are lost. If an object no longer
            exists, requests on it fail with BAD_HANDLE, even if its name has been reused.

    Returns:
        A session that is not open yet.
    """
    return Session(instance, timeout, reconnect=reconnect)


class Session:
    """A connection to the AIS services, created by `connect`.

    Closing the session closes the objects that it has opened and releases its locks. Its methods
    may be called concurrently.

    Any request, whether made on the session or on one of its objects, can raise `Refusal` if the
    service rejects it, `ClusterTimeout` if there is no response in time, and `ConnectionLost` if
    the daemon is lost and the connection is not restored. A request that is cancelled or times out
    may still take effect.

    Any user can be the first to create a name, so every use of a name checks the object's owner.
    By default, the owner must have the caller's user and group, or the name must be reserved for
    it: `system/...` for root, `user/UID/...` for that user, or a configured namespace in which only
    certain users may create objects. Pass `expect` to list the accepted owners instead. An object
    that is created without `policy` is private to its creator's user and group, unless its
    namespace has another default.

    Example:
        >>> with ais.blocking.connect(timeout=30) as local:
        ...     print(local.node_id)
        1
    """

    def __init__(
        self, instance: str | os.PathLike[str] | None, timeout: float, *, reconnect: bool = False
    ) -> None:
        self._link = Link(find_instance(instance), timeout, reconnects=reconnect)

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def open(self) -> None:
        """Connect to the daemon. `with` calls this automatically.

        Raises:
            ConnectionLost: If no daemon is running.
            ClusterError: If the daemon rejects this client.
            UsageError: If the session has already been opened.
        """
        self._link.open()

    def close(self) -> None:
        """Disconnect, closing all objects and releasing all locks. This is idempotent."""
        self._link.close()

    @property
    def timeout(self) -> float:
        """The maximum time per request, in seconds. It can be changed at any time."""
        return self._link.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._link.timeout = seconds

    @property
    def node_id(self) -> int:
        """The ID of the local node."""
        welcome = self._link.connection.core.welcome
        assert welcome is not None
        return welcome.node

    # -- connection state --------------------------------------------------------------------------

    @property
    def lost(self) -> ClusterError | None:
        """The reason that this session may have lost its locks, or None if they are safe."""
        return self._link.find_loss()

    def wait_lost(self, timeout: float | None = None) -> ClusterError:
        """Wait until this session may have lost its locks, and return the reason.

        This happens when the daemon disconnects or the lease of the locks runs out. The caller must
        then stop using the resources that they protect. A session without locks also reports that
        its node has lost quorum.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Raises:
            ClusterTimeout: If nothing has been lost within `timeout`.
        """
        return self._link.wait_lost(timeout)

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
        """Create a handle for a checkpoint, to be opened with `with`.

        Args:
            name: The checkpoint's name.
            create: The attributes with which to create the checkpoint if it is missing; see
                `table`. If None, it must already exist.
            writes: If False, open it read-only.
            policy: Who may use the checkpoint. An existing one must have exactly this policy.
            expect: The owners to accept. See `Session` for the defaults of both arguments.

        Returns:
            The unopened checkpoint.
        """
        flags = CheckpointFlag.READ | (CheckpointFlag.WRITE if writes else 0)
        flags |= CheckpointFlag.CREATE if create else 0
        request = OpenCheckpoint(encoded(name), flags, create, tuple(policy), tuple(expect))
        return Checkpoint(self._link, request)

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
        """Create a handle for an event channel, to be opened with `with`.

        Args:
            name: The channel's name.
            create: Whether to create the channel if it is missing.
            publishes: Whether to request permission to publish.
            subscribes: Whether to request permission to subscribe.
            policy: Who may use the channel. An existing one must have exactly this policy.
            expect: The owners to accept. See `Session` for the defaults of both arguments.

        Returns:
            The unopened channel.
        """
        flags = publishes | subscribes << 1 | create << 2
        return Channel(self._link, OpenChannel(encoded(name), flags, tuple(policy), tuple(expect)))

    def queue(
        self,
        name: Name,
        *,
        create: QueueAttributes | None = QUEUE,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Queue:
        """Create a handle for receiving from a message queue, to be opened with `with`.

        Args:
            name: The queue's name.
            create: The attributes with which to create the queue if it is missing. If None, it must
                already exist. By default, it keeps its messages until it is unlinked, also while
                no session has it open.
            policy: Who may use the queue. An existing one must have exactly this policy.
            expect: The owners to accept. See `Session` for the defaults of both arguments.

        Returns:
            The unopened queue.

        Raises:
            UsageError: If a persistent queue is given a retention time.
        """
        attributes = msg.QueueAttributes(*create) if create else None
        if attributes and attributes.is_persistent and attributes.retention:
            raise UsageError("a retention time needs is_persistent=False")
        flags = QueueFlag.RECEIVE_CALLBACK | (QueueFlag.CREATE if create else 0)
        request = OpenQueue(encoded(name), flags, attributes, tuple(policy), tuple(expect))
        return Queue(self._link, request)

    def group(self, name: Name, *, expect: Sequence[Entry] = ()) -> Group:
        """Create a reference to a queue group, which need not exist yet.

        Args:
            name: The group's name.
            expect: The owners to accept for the group and for queues that are inserted into it. See
                `Session` for the default.

        Returns:
            The group.
        """
        return Group(self._link, encoded(name), tuple(expect))

    def resource(
        self,
        name: Name,
        *,
        create: bool = True,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Resource:
        """Create a handle for a lock resource, to be opened with `with`.

        To take a single lock, `lock` is simpler.

        Args:
            name: The resource's name.
            create: Whether to create the resource if it is missing.
            policy: Who may use the resource. An existing one must have exactly this policy.
            expect: The owners to accept. See `Session` for the defaults of both arguments.

        Returns:
            The unopened resource.
        """
        request = OpenResource(encoded(name), create, tuple(policy), tuple(expect))
        return Resource(self._link, request)

    def lock(
        self,
        name: Name,
        *,
        shared: bool = False,
        timeout: float | None = None,
        policy: Sequence[Entry] = (),
        expect: Sequence[Entry] = (),
    ) -> Lock:
        """Create a cluster-wide lock, to be acquired with `with`.

        Args:
            name: The name of the lock resource, which is created if it is missing.
            shared: If True, other shared locks may be held at the same time.
            timeout: Maximum time to wait for the lock, in seconds. None waits indefinitely.
            policy: Who may use the resource. An existing one must have exactly this policy.
            expect: The owners to accept. See `Session` for the defaults of both arguments.

        Returns:
            A lock that is not held yet.
        """
        resource = self.resource(name, policy=policy, expect=expect)
        return Lock(self._link, resource, owns_resource=True, shared=shared, timeout=timeout)

    def unlink(
        self, kind: Kind, name: Name, *, as_admin: bool = False, expect: Sequence[Entry] = ()
    ) -> None:
        """Remove an object's name. The object is deleted when its last user closes it.

        A lock resource can be unlinked only with `as_admin`, and its holders lose their locks.

        Args:
            kind: The object's type.
            name: The object's name.
            as_admin: Whether root overrides the object's policy and accepts any owner.
            expect: The owners to accept. See `Session` for the default.

        Raises:
            Refusal: With code NOT_EXIST if there is no such object, or ACCESS if permission is
                denied or the owner is not accepted.
        """
        self._link.request(Unlink(kind, encoded(name), as_admin, tuple(expect)))

    def set_policy(
        self, kind: Kind, name: Name, policy: Sequence[Entry], *, expect: Sequence[Entry] = ()
    ) -> None:
        """Replace an object's access policy, closing the handles that it no longer permits.

        Handles that other users opened with an explicit `policy` are closed as well.

        Args:
            kind: The object's type.
            name: The object's name.
            policy: The new list of entries.
            expect: The owners to accept. See `Session` for the default.

        Raises:
            Refusal: With code NOT_EXIST if there is no such object, or ACCESS if permission is
                denied or the owner is not accepted.
        """
        self._link.request(SetPolicy(kind, encoded(name), tuple(policy), expect=tuple(expect)))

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
        """Send a message to a queue or queue group.

        Args:
            to: The name of the queue or group.
            data: The message body.
            priority: From 0 (highest) to 3 (lowest).
            type: An application-defined message type.
            expect: The clients to accept as the owner of the queue or group, and as the queue's
                reader. See `Session` for the default.

        Raises:
            Refusal: With code NOT_EXIST if there is no such destination, QUEUE_FULL if it has no
                room or the caller has used up its share, or ACCESS if permission is denied or
                the owner is not accepted.
        """
        self._link.request(Send(encoded(to), data, priority, type, expect=tuple(expect)))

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
        """Send a message to a queue or queue group and wait for the reply.

        Args:
            to: The name of the queue or group.
            data: The message body.
            timeout: Maximum time to wait for the reply, in seconds.
            priority: From 0 (highest) to 3 (lowest).
            type: An application-defined message type.
            reply_bytes_max: Maximum size of the reply, in bytes.
            expect: The clients to accept as the owner of the queue or group, and as the queue's
                reader. See `Session` for the default.

        Returns:
            The reply.

        Raises:
            ClusterTimeout: If no reply arrives in time, or none can arrive any more.
            Refusal: If the message cannot be sent, as for `send`.
        """
        assert reply_bytes_max != NO_REPLY
        request = Send(
            encoded(to), data, priority, type, 0, b"", reply_bytes_max, tuple(expect),
            nanoseconds(timeout),
        )  # fmt: skip
        replied: Replied = self._link.request(request, timeout)
        return replied

    # -- cluster membership ------------------------------------------------------------------------

    def node(self, node_id: int = LOCAL_NODE) -> ClusterNode:
        """Return information about a cluster member.

        Args:
            node_id: The member's ID. Defaults to the local node.

        Raises:
            Refusal: If the node is not a member.
        """
        node: ClusterNode = self._link.request(GetNode(node_id))
        return node

    def view(self) -> ClusterView:
        """Return the current cluster membership. This works even without quorum."""
        view: ClusterView = self._link.request(TrackCluster(Track.CURRENT))
        return view

    def views(self) -> Notices[ClusterView]:
        """Return a stream that yields the cluster membership after each change.

        Enter it with `with`, then iterate with `for`. A session can have only one such
        stream active at a time.
        """
        return Notices(self._link, CLUSTER, TrackCluster(Track.CHANGES), StopTracking())
