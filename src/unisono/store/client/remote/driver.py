"""What the asyncio and blocking drivers of a client have in common."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from math import inf
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple

from unisono._base.errors import UsageError
from unisono._os import forks, native
from unisono.store.client.deadlines import is_duration
from unisono.store.client.remote.channel import Channel, Roster, Transport
from unisono.store.client.remote.core import ClientCore
from unisono.store.client.remote.dial import Dialer
from unisono.store.client.remote.writer import LEASE_SHARE
from unisono.store.limits import REMOTE_LEASE_SECONDS_MAX

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
TIMER_SECONDS_MIN: Final = 0.001
LEASE_SECONDS_MIN: Final = 0.1


class BaseDriver(ABC):
    """The settings of a client, and the core of the current process."""

    def __init__(
        self,
        addresses: Sequence[str],
        dial: Any,
        *,
        timeout: float | None = 10,
        lease: float | None = None,
        namespace: str | None = None,
        advice: str = "",
    ) -> None:
        """Check the settings, without connecting. Raises UsageError."""
        if timeout is not None and not is_duration(timeout, 0):
            raise UsageError(f"invalid timeout {timeout!r}: expected positive seconds, or None")
        low, high = LEASE_SECONDS_MIN, REMOTE_LEASE_SECONDS_MAX / LEASE_SHARE
        if lease is not None and not (is_duration(lease, 0, high) and lease >= low):
            raise UsageError(f"invalid lease {lease!r}: expected {low:g} to {high:g} seconds")
        self.addresses, self.timeout = [*dict.fromkeys(addresses)], timeout
        self._dial, self._lease, self._namespace, self._advice = dial, lease, namespace, advice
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
        roster.advice = self._advice
        self._core = ClientCore(self, roster, self.step, self._lease or 0, self.timeout or inf)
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
