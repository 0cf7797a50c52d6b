"""Quorum tracking and CMAP state publication for the supervisor.

Both use the libqb protocol, so they work with unisonod and with a stock Corosync. A lost daemon
counts as loss of quorum, and a hung daemon delays the supervisor by only a few seconds.

See sam_cmap_register and sam_quorum_callback in Corosync's lib/sam.c, and cmap_keys(7).
"""

import os
import time
from typing import Final

from unisono._base.errors import ClusterError, CsError
from unisono._base.ids import MS
from unisono._base.wire.ipc import cmap
from unisono._client.cmap_client import CmapClient, Value
from unisono._client.service import retry_try_again
from unisono.sam.machine import Policy, PublishedState, Restart

WRITE_RETRY_SECONDS: Final = 10.0
"""Back-off after a failed write, so that a hung daemon does not keep stalling the supervisor."""
START_SECONDS_MAX: Final = 60
"""Maximum time to wait for a daemon that is still forming its ring."""
WRITE_SECONDS_MAX: Final = 1.0


class StateKeys:
    """The `resources.process.PID.*` CMAP keys, read by operators and by the watchdog service."""

    __slots__ = ("_instance", "_keys", "_policy", "_prefix", "_retry_at")

    def __init__(self, instance: str | None, policy: Policy) -> None:
        """Connect, waiting for a daemon that is still starting. Raises ClusterError on failure."""
        self._instance, self._policy = instance, policy
        self._prefix = f"resources.process.{os.getpid()}."
        self._retry_at = 0.0
        self._keys: CmapClient | None = retry_try_again(
            lambda: CmapClient(instance), START_SECONDS_MAX
        )

    def publish(self, state: PublishedState | None) -> None:
        """Write `state` to CMAP, or delete the keys if it is None.

        Raises ClusterError if access is denied. After any other error, writes are skipped for
        WRITE_RETRY_SECONDS.
        """
        if self._keys is None and time.monotonic() < self._retry_at:
            return
        try:
            self._keys = self._keys or CmapClient(self._instance)
            for name, value_type, value in self._values(state):
                self._write(self._prefix + name, value_type, value, keep=state is not None)
        except ClusterError as error:
            if error.code is CsError.ACCESS:
                raise
            self.close()
            self._retry_at = time.monotonic() + WRITE_RETRY_SECONDS

    def _values(self, state: PublishedState | None) -> list[tuple[str, cmap.ValueType, int | str]]:
        recovery = "quit" if self._policy.restart is Restart.NEVER else "restart"
        return [
            ("recovery", cmap.ValueType.STRING, recovery),
            ("poll_period", cmap.ValueType.UINT64, self._policy.interval_ns // MS),
            ("last_updated", cmap.ValueType.UINT64, time.monotonic_ns()),
            ("state", cmap.ValueType.STRING, state.value if state else ""),
        ]

    def _write(
        self, name: str, value_type: cmap.ValueType, value: int | str, *, keep: bool
    ) -> None:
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
