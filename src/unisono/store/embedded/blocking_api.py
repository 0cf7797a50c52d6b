"""The implementation of `unisono.blocking.embedded`.

The member runs on an event loop in a background thread, and the client and each group reach it
through socket pairs. `LoopThread.run` executes a coroutine on that loop and waits for its result.
The loop holds a lock except while it waits for I/O, so that a fork can wait for the end of its
iteration.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import selectors
import socket
import sys
from _thread import LockType
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from enum import Enum, auto
from typing import Final, Generic, Protocol, TypeVar, TypeVarTuple, cast

from unisono._base.errors import ClusterError, ConnectionLost, UsageError
from unisono._os import forks, native
from unisono._os.socket_driver import RawSocket
from unisono.engine.client.sync.backend import StreamConnection
from unisono.engine.client.sync.node import Node
from unisono.engine.client.sync.session import handshake
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.remote.dial import BackgroundCall, Dialer, Steps
from unisono.store.client.sync import driver
from unisono.store.client.sync.cluster import Cluster
from unisono.store.client.sync.route import Route
from unisono.store.client.url import TIMEOUT_SECONDS
from unisono.store.embedded import api
from unisono.store.embedded.node import EmbeddedNode
from unisono.store.embedded.route import EmbeddedRoute
from unisono.store.embedded.running_member import open_thread_socket
from unisono.store.server.clients import ServeOptions
from unisono.store.server.member import Member

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
EXIT_SECONDS_MAX: Final = 3.0
"""How long an exiting process waits for each node that it has not closed."""
FORK_SECONDS_MAX: Final = 2.0
"""How long a fork waits for the end of the loop's iteration."""


class _Missing(Enum):
    RESULT = auto()


_MISSING: Final = _Missing.RESULT
_FORKED: Final = "The call belongs to the parent process: open a new node after fork()"


def embedded(
    name: str | os.PathLike[str],
    *,
    listen: str | None = None,
    advertise: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    key: bytes | str | None = None,
    insecure: bool = False,
    data_dir: str | os.PathLike[str] | None = None,
    voters: int | None = None,
    serve: Iterable[str] = (),
    namespace: str = DEFAULT_NAMESPACE,
    failover_timeout: float | timedelta | None = None,
    reconnect: bool = True,
    timeout: float | timedelta | None = TIMEOUT_SECONDS,
    lease: float | timedelta | None = None,
) -> Cluster:
    """Run a member inside this process, and create a client of it.

    An embedded member needs no daemon, root privileges or configuration file. It starts when the
    `with` block is entered and leaves the cluster when the block exits. It runs in a background
    thread, so the application is free to block.

    Entering the block waits until the member is in a ring, which need not have a majority yet. It
    raises UsageError if the local address cannot be determined, ConfigError if the address or key
    file cannot be used, StorageError if `data_dir` cannot be used, and UnisonoError if no ring
    forms within `timeout`.

    Args:
        name: The cluster name, which must be the same on all members. With a `daemon:` URL or the
            path of an instance directory, the member uses that daemon's ring instead of its own,
            and with `data_dir` it needs a key. A process can run one for each namespace.
        listen: This member's address, as `"HOST:PORT"`. It may be omitted if exactly one of `peers`
            is an address of this host. With no address at all, the member is a cluster of its own
            and does not use the network.
        advertise: The address at which the other members reach this one, if that is a published
            port or a translated address. It stands for this member in `peers`. `listen` is then
            only bound, and defaults to the same port on all interfaces.
        peers: The addresses of all members, including this one, as `"HOST:PORT"`. If it is empty,
            `listen` is the only peer. The members' lists may differ during a rolling update.
        size: The number of members, if they have no stable addresses or names. `peers` then only
            needs to name some members, or a DNS name that resolves to them.
        key_file: The file that holds the cluster's shared key. Required if the cluster has more
            than one member, and created if it does not exist, except on a daemon's ring. Copy it to
            the other hosts, because members with a different key are rejected.
        key: The key itself, in place of `key_file`: 64 hexadecimal digits, or 128 to 4096 bytes.
            If neither is given, the environment variable `UNISONO_KEY` is used.
        insecure: Whether to run on a daemon's ring without a key. Every user that any of the
            daemons admits can then read and change all objects and locks.
        data_dir: The directory in which this process stores all replicated objects and locks. It
            is created if necessary. Without one, only process groups and `replicate` are available,
            and the first use of an object or a lock raises UsageError.
        voters: The number of members that vote, by default one for each node. A new cluster starts
            once all of them are present; afterwards a majority is enough.
        serve: Where to accept other clients: `"unix:PATH"`, or `"HOST:PORT"` for TLS. `Admin.serve`
            has further options.
        namespace: Separates applications that share a cluster. Each has its own objects and locks.
        failover_timeout: How long a member may be silent before the others continue without it,
            in seconds, from 0.2 to 3. It rejoins as soon as it responds again. None selects 0.4,
            plus 0.07 or more per member over five. 0 tolerates pauses of up to 6.6 seconds, and
            stalls the cluster for as long. If the members differ, the most tolerant value applies.
            Beyond five members, the limits of 3 and 6.6 seconds grow by 0.65 and 1.43 for each.
        reconnect: Whether the member and the groups survive a restart of their daemon, if any.
        timeout: The deadline of each call, and for starting the member, in seconds.
        lease: The time within which this process's locks, ephemeral keys and jobs move on if it
            fails, in seconds. See `connect`.

    Returns:
        The connection, whose member is not running yet.

    Raises:
        UsageError: If an argument is invalid, or a required one is missing.

    Example:
        >>> with blocking.embedded("shop", data_dir="shop-data") as member:
        ...     counts = member.open("counts", blocking.Dict[str, int])
        ...     print(counts.increment("apples", 3))
        3
    """
    cluster = api.embedded(
        name,
        listen=listen,
        advertise=advertise,
        peers=peers,
        size=size,
        key_file=key_file,
        key=key,
        insecure=insecure,
        data_dir=data_dir,
        voters=voters,
        serve=serve,
        namespace=namespace,
        failover_timeout=failover_timeout,
        reconnect=reconnect,
        timeout=timeout,
        lease=lease,
    )
    assert isinstance(cluster._route, EmbeddedRoute)
    return Cluster(_ThreadRoute(cluster._route))


class _ThreadRoute(Route):
    node: Node

    def __init__(self, inner: EmbeddedRoute) -> None:
        ring = inner.node
        if isinstance(ring, EmbeddedNode):
            node: Node = _ThreadNode(ring, self)
        else:
            node = Node(
                ring._directory,
                protocol=ring.protocol,
                reconnect=ring._reconnect,
                timeout=ring._timeout,
            )
        super().__init__(inner.destination, node)
        self._inner = inner
        self._loop: LoopThread | None = None
        self._loop_lock = native.new_rlock()
        forks.watch(self)

    def _connect(self) -> None:
        loop = self._loop = LoopThread(self._inner.close)
        self.session.before_call = loop.check_may_wait
        loop.run(self._inner.open)
        self.member = self._inner.member
        self.node.ensure_open()

    def close(self) -> None:
        """Close the client, and then stop the member and its event loop."""
        try:
            super().close()
        finally:
            self._stop_loop()

    def _stop_loop(self) -> None:
        forks.check()
        with self._loop_lock:
            loop, self._loop, self.member = self._loop, None, None
        if loop is not None:
            with closing(loop), suppress(ConnectionLost):  # a forked child has nothing to close
                loop.run(self._inner.close)

    def disown(self) -> None:
        """Replace the lock in a forked child, where the thread that holds it does not exist."""
        self._loop_lock = native.new_rlock()

    def _get_loop(self) -> LoopThread:
        if self._loop is None:
            raise UsageError(self.destination.explain_missing_member())
        return self._loop

    def _create_dial(self) -> Dialer:
        return _PairDialer(lambda stream: self._get_loop().run(self._inner.accept, stream))

    def call_member(self, work: Callable[[Member], Awaitable[T]]) -> T:
        return self._get_loop().run(self._inner.call_member, work)

    @contextmanager
    def serve(self, options: ServeOptions) -> Generator[None, None, None]:
        loop, serving = self._get_loop(), self._inner.serve(options)
        loop.run(serving.__aenter__)
        try:
            yield
        finally:
            with suppress(ConnectionLost):  # the member has stopped, or this is a forked child
                loop.run(serving.__aexit__, None, None, None)


class _ThreadNode(Node):
    def __init__(self, ring: EmbeddedNode, route: _ThreadRoute) -> None:
        super().__init__(None, protocol="stream", reconnect=False, timeout=ring._timeout)
        self._ring = ring
        self._route = route

    def close(self) -> None:
        """Leave all groups, so that the other members see a clean departure."""
        for group in sorted(self._groups, key=lambda group: group.name):
            with suppress(ClusterError):
                group.leave()
        super().close()

    def _open_connection(self, deadline: float) -> StreamConnection:
        async def dial() -> socket.socket:
            return open_thread_socket(self._ring._running)

        loop = self._route._get_loop()
        connection = StreamConnection(loop.run(dial, undo=socket.socket.close))
        handshake(connection, deadline)
        return connection


class _PairDialer(Dialer):
    def __init__(self, accept: Callable[[socket.socket], None]) -> None:
        super().__init__(None, None)
        self._accept = accept

    def connect(
        self, address: str, turn: int, opened: list[socket.socket], *, renews: bool
    ) -> Steps[RawSocket]:
        ours, theirs = socket.socketpair()
        opened.append(ours)
        for end in (ours, theirs):
            end.setblocking(False)  # gevent's sockets ignore SOCK_NONBLOCK

        def hand_over() -> None:
            with theirs:
                self._accept(theirs)

        yield from BackgroundCall(hand_over).wait()
        return ours


# -- The event loop's thread -----------------------------------------------------------------------


class LoopThread:
    """A background thread that runs an event loop until `close` is called or the process exits."""

    _loop: asyncio.AbstractEventLoop
    _selector: selectors.BaseSelector

    def __init__(self, goodbye: Callable[[], Awaitable[object]] | None = None) -> None:
        """Start the thread. `goodbye` runs on the loop if the interpreter exits before `close`."""
        self._process = forks.current()
        self._goodbye = goodbye
        self._exiting_thread = 0
        self._lock = _FairLock()
        self._stop = asyncio.Event()
        self._has_ended = False
        self._thread_id = 0
        self._failure: BaseException | None = None
        self._calls: dict[native.Wakeup, bool] = {}
        """The calls that are blocked. Whichever thread removes one may wake it."""
        started = native.new_lock()
        started.acquire()
        forks.watch(self)
        # A daemon thread, so that the program can exit without calling `close`.
        self._thread = native.start_thread(lambda: self._run_loop(started), "unisono-loop")
        started.acquire()
        if self._failure is not None:
            raise self._failure

    @property
    def is_forked(self) -> bool:
        """Whether this is a forked child, in which the thread does not exist."""
        return self._process.is_ancestor()

    def _run_loop(self, started: LockType) -> None:
        self._thread_id = native.thread_id()
        try:
            self._selector = _create_selector(self._lock)  # under gevent it belongs to this thread
            self._loop = asyncio.SelectorEventLoop(self._selector)
            self._lock.acquire()
            _running.add(self)
        except Exception as error:  # noqa: BLE001  # re-raised by the constructor
            self._failure = error
            return
        finally:
            started.release()
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._stop.wait())
        finally:
            _running.discard(self)
            self._end()
            self._lock.release()

    def run(
        self,
        work: Callable[[*Ts], Awaitable[T]],
        *arguments: *Ts,
        undo: Callable[[T], object] | None = None,
    ) -> T:
        """Run `work(*arguments)` on the loop, and return its result or raise its exception.

        If the caller is interrupted, the work is cancelled. If it is too late for that, `undo` is
        called on the loop.
        """
        self._check_process()
        if self._has_ended or sys.is_finalizing():  # daemon threads no longer run then
            raise ConnectionLost("The node is closed")
        self.check_may_wait()
        call: _LoopCall[T] = self._add_call()
        try:
            self._schedule(self._start, call, work, arguments)
            self._wait(call)
        except BaseException:  # possibly from a signal handler; the caller is no longer waiting
            self._calls.pop(call, False)
            self._schedule(call.abandon, undo)
            raise
        self._check_process()
        if self._exiting_thread not in (0, native.thread_id()):
            raise SystemExit  # ends a daemon thread without a traceback
        if call.error is not None:
            raise call.error
        if call.result is _MISSING:
            raise ConnectionLost("The node was closed during the call")
        return call.result

    def check_may_wait(self) -> None:
        """Raise UsageError if the caller keeps the loop from running, so that it could deadlock."""
        if native.thread_id() == self._thread_id and not self.is_forked:
            problem = "cannot wait for the node from a callback that the node is running"
            raise UsageError(
                f"{problem}: only read in the callback, and make other calls after it has returned"
            )

    def close(self) -> None:
        """Stop the loop, cancel its tasks and wait for the thread. This is idempotent."""
        if self.is_forked or sys.is_finalizing():
            return
        ended: _LoopCall[None] = self._add_call()
        self._schedule(self._stop.set)
        self._wait(ended)
        if self._thread is not None:
            self._thread.join()

    def say_goodbye(self) -> None:
        """Leave cleanly as the interpreter exits, so that nobody has to wait for a timeout."""
        if self._goodbye is not None:
            self._exiting_thread = native.thread_id()
            call: _LoopCall[object] = self._add_call()
            self._schedule(self._start, call, self._goodbye, ())
            self._wait(call, EXIT_SECONDS_MAX)  # a loop that is stuck could not enforce a deadline

    def disown(self) -> None:
        """Fail all calls in a forked child, and keep it away from the parent's selector."""
        _inherited.append(self)
        _running.discard(self)
        self._end()
        if hasattr(self, "_selector"):
            self._selector.close()

    def _add_call(self) -> _LoopCall[T]:
        call: _LoopCall[T] = _LoopCall()
        self._calls[call] = True
        return call

    def _schedule(self, callback: Callable[[*Ts], object], *arguments: *Ts) -> None:
        if not (self.is_forked or self._has_ended):
            with suppress(RuntimeError):  # the loop has just closed, and `_end` follows
                self._loop.call_soon_threadsafe(callback, *arguments)

    def _wait(self, call: native.Wakeup, seconds: float | None = None) -> None:
        if self._has_ended:  # the loop may have ended before it saw this call
            self._wake(call)
        call.wait(seconds)

    def _start(
        self, call: _LoopCall[T], work: Callable[[*Ts], Awaitable[T]], arguments: tuple[*Ts]
    ) -> None:
        def finish(future: asyncio.Future[T]) -> None:
            call.settle(future)
            self._wake(call)

        try:
            call.future = asyncio.ensure_future(work(*arguments))  # a future needs no task
        except Exception as error:  # noqa: BLE001  # re-raised in the caller
            call.error = error
            self._wake(call)
        else:
            call.future.add_done_callback(finish)

    def _wake(self, call: native.Wakeup) -> None:
        if self._calls.pop(call, False):
            call.send()

    def _end(self) -> None:
        self._has_ended = True
        for call in [*self._calls]:
            self._wake(call)

    def _check_process(self) -> None:
        if self.is_forked:
            raise ConnectionLost(_FORKED)


class _LoopCall(native.Wakeup, Generic[T]):
    """A call that is waiting for the loop. It is woken without an outcome if the loop ends."""

    __slots__ = ("error", "future", "result")

    def __init__(self) -> None:
        super().__init__()
        self.future: asyncio.Future[T] | None = None
        self.result: T | _Missing = _MISSING
        self.error: BaseException | None = None

    def settle(self, future: asyncio.Future[T]) -> None:
        try:
            self.result = future.result()
        except asyncio.CancelledError:
            pass
        except BaseException as error:  # noqa: BLE001  # re-raised in the caller
            self.error = error

    def abandon(self, undo: Callable[[T], object] | None) -> None:
        def finish(future: asyncio.Future[T]) -> None:
            if undo is not None and not future.cancelled() and future.exception() is None:
                undo(future.result())

        if self.future is not None:
            self.future.cancel()
            self.future.add_done_callback(finish)


class _OwnedLock(Protocol):
    """An `RLock`, whose stubs lack `_is_owned`."""

    def acquire(self, *, timeout: float = -1) -> bool: ...
    def release(self) -> None: ...
    def _is_owned(self) -> bool: ...


class _FairLock:
    """A fair lock: a waiting thread acquires it before the releasing thread can do so again.

    It is reentrant, so that the loop's own thread can fork.
    """

    __slots__ = ("_gate", "_owner")

    def __init__(self) -> None:
        self._gate = native.new_rlock()
        self._owner = cast("_OwnedLock", native.new_rlock())

    def acquire(self, seconds: float = -1) -> bool:
        if self._owner._is_owned():  # another thread may be waiting for us in the gate
            return self._owner.acquire()
        if not self._gate.acquire(timeout=seconds):
            return False
        try:
            return self._owner.acquire(timeout=seconds)
        finally:
            self._gate.release()

    def release(self) -> None:
        self._owner.release()


def _create_selector(lock: _FairLock) -> selectors.BaseSelector:
    """Create the platform's selector, changed to release `lock` while it waits for I/O."""

    class Selector(selectors.DefaultSelector):  # gevent replaces the base class
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            lock.release()
            try:
                return super().select(timeout)
            finally:
                lock.acquire()

    return Selector()


# -- Forks and process exit ------------------------------------------------------------------------

_running: Final[set[LoopThread]] = set()
_inherited: Final[list[LoopThread]] = []
"""Kept alive, since collecting their tasks would run the parent's cleanup code in the child."""
_paused_for_fork: Final[dict[int, list[_FairLock]]] = {}


def _pause_for_fork() -> None:
    """Keep the child from inheriting a half-finished import, or a socket that is not yet known."""
    forks.check()
    locks = [each._lock for each in [*_running]]
    _paused_for_fork[native.thread_id()] = [x for x in locks if x.acquire(FORK_SECONDS_MAX)]


def _resume_after_fork() -> None:
    for lock in _paused_for_fork.pop(native.thread_id(), ()):
        lock.release()


@atexit.register
def _say_goodbye() -> None:
    forks.check()
    for each in [*_running]:
        each.say_goodbye()


# Handlers run in reverse order, and clients must leave before the members in this process do.
atexit.register(driver._say_goodbye)

if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_pause_for_fork,
        after_in_parent=_resume_after_fork,
        after_in_child=_paused_for_fork.clear,
    )
