"""What the asyncio and blocking drivers of a client have in common.

Each derives from `BaseDriver`, which owns the client's core, and polls a `PolledTransport` for each
of the core's channels.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar, TypeVarTuple

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.limits import KIB
from unisono._base.text import show_value
from unisono._os import forks, native
from unisono._os.portable import SEND_FLAGS, check_origin
from unisono.store.client.fences import is_duration
from unisono.store.client.remote.channel import Channel, Roster, Transport
from unisono.store.client.remote.core import ClientCore
from unisono.store.client.remote.dial import Dial, Dialer, Steps, Wait
from unisono.store.client.remote.writer import LEASE_SHARE
from unisono.store.limits import REMOTE_LEASE_SECONDS_MAX

if TYPE_CHECKING:
    from unisono._os.socket_driver import RawSocket, Socket

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
TIMER_SECONDS_MIN: Final = 0.001
LEASE_SECONDS_MIN: Final = 0.1
READ_MODES: Final = "linearizable", "leased"
READ_BYTES: Final = 64 * KIB


class BaseDriver(ABC):
    """The settings of a client, and the core of the current process."""

    def __init__(
        self,
        addresses: Sequence[str],
        dial: Dial | Dialer,
        *,
        timeout: float | None = 10,
        lease: float | None = None,
        reads: str = READ_MODES[0],
        namespace: str | None = None,
        advice: str = "",
        explain_absence: Callable[[], str] = str,
    ) -> None:
        """Check the settings, without connecting. Raises UsageError."""
        if timeout is not None and not is_duration(timeout, 0):
            raise UsageError(
                f"invalid timeout {show_value(timeout)}: expected positive seconds, or None"
            )
        low, high = LEASE_SECONDS_MIN, REMOTE_LEASE_SECONDS_MAX / LEASE_SHARE
        if lease is not None and not (is_duration(lease, 0, high) and lease >= low):
            raise UsageError(
                f"invalid lease {show_value(lease)}: expected {low:g} to {high:g} seconds"
            )
        if reads not in READ_MODES:
            raise UsageError(
                f"invalid reads {show_value(reads)}: expected 'linearizable' or 'leased'"
            )
        self.leases_reads = reads == "leased"
        self.addresses, self.timeout = [*dict.fromkeys(addresses)], timeout
        self._dial, self._lease, self._namespace, self._advice = dial, lease, namespace, advice
        self.explain_absence = explain_absence
        self.next_number: Callable[[], int] = count(1).__next__
        """Numbers tickets. It continues in a forked child, which may already have drawn one."""
        self._reset()
        forks.watch(self, is_lasting=True)

    @property
    def core(self) -> ClientCore:
        """The core of the calling process. Hot paths check for forks inline and use `_core`."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        return self._core

    @property
    def mutex(self) -> threading.RLock:
        """Excludes steps and callbacks. A forked child has its own: the parent's may be held."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        return self._mutex

    def _raise(self, error: Exception) -> NoReturn:
        """Raise the error with which a call ends."""
        raise error

    def _reset(self) -> None:
        """Create the state that belongs to one process."""
        self._mutex = native.new_rlock()
        count_peers = self._dial.count if isinstance(self._dial, Dialer) else lambda _: 1
        roster = Roster(self.addresses, self._namespace, count_peers, self._connect)
        if isinstance(self._dial, Dialer):
            roster.poll_credentials = self._dial.poll_credentials
            roster.describe = self._dial.describe
        roster.advice, roster.explain_absence = self._advice, self.explain_absence
        self._core = ClientCore(self, roster, self.step, self._lease or 0, self.timeout or inf)
        if isinstance(self._dial, Dialer):
            self._dial.warn = self._core.warnings.append
        self._core.keeper.is_inherited = forks.current().is_ancestor
        self._is_calling_back = False

    def disown(self) -> None:
        """Start over in a forked child, without the parent's session, calls and holds."""
        inherited = self._core
        self._reset()
        self._core.is_closed, self._core.roster.pin = inherited.is_closed, inherited.roster.pin

    @abstractmethod
    def step(self, action: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run something that changes the core, and do the I/O that follows. This never waits."""

    @abstractmethod
    def _connect(self, channel: Channel) -> Transport:
        """Start connecting to the channel's target."""

    def _run_callbacks(self) -> None:
        """Run the queued callbacks in turn. Their own steps must not recurse into the rest."""
        callbacks = self.core.keeper.callbacks
        while callbacks and not self._is_calling_back:
            try:
                self._is_calling_back = True
                callbacks.popleft()()
            finally:
                self._is_calling_back = False

    def _log_warnings(self) -> None:
        import logging

        with suppress(IndexError):
            while True:
                logging.getLogger("unisono").warning("%s", self.core.warnings.popleft())


class PolledTransport:
    """One connection to a member, as a `Transport` that never waits.

    Any thread may drive it, one at a time. The driver closes its sockets once no thread is polling
    them.
    """

    def __init__(
        self,
        channel: Channel,
        steps: Steps[RawSocket | Socket],
        opened: Sequence[RawSocket | Socket],
    ) -> None:
        """Prepare to run the `steps` of a dial, which add their sockets to `opened`."""
        self.channel = channel
        self.is_closed = self.is_blocked = False
        self.wait = Wait(None, seconds=0)
        self.opened = opened
        self._steps = steps
        self.stream: RawSocket | Socket | None = None
        self._send: Callable[[bytes | bytearray | memoryview, int], int]
        self._error: Exception | None = None

    def receive(self, buffer: memoryview) -> bool:
        """Continue the dial, or read once. Return True if the channel has had an event."""
        if self.stream is None:
            return self._continue_dial()
        try:
            count = self.stream.recv_into(buffer)
        except BlockingIOError:
            if self._error is None:
                return False
            count = 0
        except OSError as error:
            count, self._error = 0, check_origin(error)
        if count:
            self.channel.on_input(buffer[:count])
        else:
            self.channel.on_failure(self._error or OSError("the peer closed the connection"))
        return True

    def _continue_dial(self) -> bool:
        try:
            self.wait = next(self._steps)
        except StopIteration as stop:
            self.stream, self.wait = stop.value, Wait(self.opened[-1])
            self._send = getattr(stop.value, "send", None) or partial(_send_piece, stop.value)
            self.channel.on_connected()
        except (OSError, UnisonoError) as error:
            self.channel.on_failure(check_origin(error))
        else:
            if self.wait.is_accepted:
                self.channel.on_accepted()
            return False
        return True

    def flush(self) -> None:
        """Write as much of the channel's output as the socket takes."""
        output = self.channel.output
        try:
            while output and self._error is None:
                del output[: self._send(output, SEND_FLAGS)]
                if self.is_blocked:
                    self.channel.on_progress()
        except BlockingIOError:
            pass
        except OSError as error:  # read on, since the member's last frames may say why
            self._error, self.wait = check_origin(error), Wait(None, seconds=0)
        if (output or self.is_blocked) and self.is_blocked != bool(output):
            self.is_blocked = not self.is_blocked
            self.wait = self.wait._replace(is_writing=self.is_blocked)

    def close(self) -> None:
        """Stop using the connection."""
        self.is_closed, self.wait = True, Wait(None)


def _send_piece(stream: RawSocket | Socket, data: bytearray, flags: int) -> int:
    return stream.sendmsg((data,), (), flags)
