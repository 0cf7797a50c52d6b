"""Publication of the supervisor's state in CMAP.

It uses the libqb protocol, so it works with unisonod and with a stock Corosync. A hung daemon
delays the supervisor by only a few seconds.

See sam_cmap_register in Corosync's lib/sam.c, and cmap_keys(7).
"""

import os
import time
from typing import Final

from unisono._base.config.value_type import ValueType
from unisono._base.errors import ClusterError, ClusterTimeout, CsError
from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.client.cmap_client import CmapClient, Value
from unisono.engine.client.service import retry_try_again
from unisono.engine.wire.ipc import cmap
from unisono.sam.machine import Policy, PublishedState, Restart

WRITE_RETRY_NS: Final = 10 * SECOND
"""Back-off after a failed write, so that a hung daemon does not keep stalling the supervisor."""
START_SECONDS_MAX: Final = 60
"""Maximum time to wait for a daemon that is still forming its ring."""
WRITE_SECONDS_MAX: Final = 1.0


def is_unresponsive(error: Exception) -> bool:
    """Return True if an error comes from a daemon that exists, but is hung or not ready."""
    return (
        isinstance(error, ClusterTimeout)
        or isinstance(error.__cause__, TimeoutError | BlockingIOError)
        or (isinstance(error, ClusterError) and error.code is CsError.TRY_AGAIN)
    )


class StateKeys:
    """The `resources.process.PID.*` CMAP keys, read by operators and by the watchdog service."""

    __slots__ = ("_instance", "_keys", "_policy", "_prefix", "_retry_at", "_state", "_updated_ns")

    def __init__(self, instance: str | None, policy: Policy) -> None:
        """Connect, waiting for a daemon that is still starting. Raises ClusterError on failure."""
        self._instance, self._policy = instance, policy
        self._prefix = f"resources.process.{os.getpid()}."
        self._retry_at: Nanos | None = None
        self._state: PublishedState | None = None
        self._keys: CmapClient | None = None
        self._updated_ns = 0
        try:
            self._keys = retry_try_again(lambda: CmapClient(instance), START_SECONDS_MAX)
        except ClusterError as error:
            if not is_unresponsive(error):
                raise
            self._retry_at = Nanos(time.monotonic_ns() + WRITE_RETRY_NS)

    def deadline(self) -> Nanos | None:
        """Return the time at which `retry` must be called, or None."""
        return self._retry_at

    def retry(self) -> None:
        """Repeat a failed write when it is due, so that an outdated state does not stay in CMAP."""
        if self._retry_at is not None:
            self._flush()

    def publish(self, state: PublishedState | None) -> None:
        """Write `state` to CMAP, or delete the keys if it is None.

        Raises ClusterError if access is denied. After any other error, writes are postponed by
        WRITE_RETRY_NS.
        """
        self._state, self._updated_ns = state, time.monotonic_ns()
        self._flush()

    def _flush(self) -> None:
        state = self._state
        if self._retry_at is not None and time.monotonic_ns() < self._retry_at:
            return
        self._retry_at = None
        try:
            self._keys = self._keys or CmapClient(self._instance)
            for name, value_type, value in self._values(state):
                self._write(self._prefix + name, value_type, value, keep=state is not None)
        except ClusterError as error:
            if error.code is CsError.ACCESS:
                raise
            self.close()
            self._retry_at = Nanos(time.monotonic_ns() + WRITE_RETRY_NS)

    def _values(self, state: PublishedState | None) -> list[tuple[str, ValueType, int | str]]:
        recovery = "quit" if self._policy.restart is Restart.NEVER else "restart"
        return [
            ("recovery", ValueType.STRING, recovery),
            ("poll_period", ValueType.UINT64, self._policy.interval_ns // MS),
            ("last_updated", ValueType.UINT64, self._updated_ns),
            ("state", ValueType.STRING, state.value if state else ""),
        ]

    def _write(self, name: str, value_type: ValueType, value: int | str, *, keep: bool) -> None:
        assert self._keys is not None
        if keep:
            raw = Value(value_type, cmap.encode_value(value_type, value))
            self._keys.set(name, raw, WRITE_SECONDS_MAX)
            return
        try:
            self._keys.delete(name, WRITE_SECONDS_MAX)
        except ClusterError as error:
            if error.code is not CsError.NOT_EXIST:
                raise

    def close(self) -> None:
        """Close the connection without deleting the keys."""
        keys, self._keys = self._keys, None
        if keys is not None:
            keys.close()
