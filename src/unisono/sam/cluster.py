"""What the local daemon has to do with it: whether there is quorum, and keys that show the state.

Interface:   `QuorumWatch`, `StateKeys`; over libqb, so with unisonod and with a stock Corosync.
Corosync:    corosync lib/sam.c (sam_cmap_register, sam_quorum_callback); man page cmap_keys(7).
Invariants:  a daemon that is lost counts as no quorum; one that hangs delays us by few seconds.
"""

import os
import time
from typing import Final

from unisono._base.errors import ClusterError, CsError
from unisono._base.ids import MS
from unisono._base.wire.ipc import cmap, qb, quorum
from unisono._client.key_map import KeyMap, Value
from unisono._client.service import Service, insist
from unisono.sam.machine import Policy, Restart, Word

WRITE_RETRY_SECONDS: Final = 10.0
"""After a failed write: a daemon that hangs must not hold us up while a process runs."""
START_SECONDS_MAX: Final = 60
"""For a daemon whose ring forms."""
WRITE_SECONDS_MAX: Final = 1.0


class QuorumWatch:
    """Follows the daemon's verdict."""

    __slots__ = ("_instance", "_service")

    def __init__(self, instance: str | None) -> None:
        self._instance = instance
        self._service: Service | None = None

    @property
    def is_open(self) -> bool:
        """Whether there is a connection."""
        return self._service is not None

    def open(self) -> bool:
        """Connect; whether there is quorum. ClusterError; a daemon that is starting has none."""
        try:
            self._service = Service("quorum", self._instance)
            self._service.order(quorum.encode_trackstart(quorum.TRACK_CHANGES))
            verdict = self._service.ask(quorum.encode_getquorate(), quorum.decode_getquorate_reply)
            return [verdict, *self.read()][-1]
        except ClusterError as error:
            self.close()
            if error.code is CsError.TRY_AGAIN:
                return False
            raise

    def read(self) -> list[bool]:
        """The verdicts since the last call, in order: who lost quorum was without it, however soon
        it came back.
        """
        verdicts: list[bool] = []
        if self._service is None:
            return verdicts
        try:
            while (said := self._service.read_event()) is not None:
                if qb.message_id(said) == quorum.Response.NOTIFICATION:
                    verdicts.append(quorum.decode_notification(said).quorate)
        except ClusterError:
            self.close()
            verdicts.append(False)
        return verdicts

    def descriptors(self) -> list[int]:
        """What to wait for."""
        return [] if self._service is None else self._service.descriptors()

    def close(self) -> None:
        """End the connection."""
        service, self._service = self._service, None
        if service is not None:
            service.close()


class StateKeys:
    """`resources.process.PID.`: written for people, and for the daemon's watchdog service."""

    __slots__ = ("_instance", "_keys", "_policy", "_prefix", "_retry_at")

    def __init__(self, instance: str | None, policy: Policy) -> None:
        """Connect; waits for a daemon that is starting. ClusterError."""
        self._instance, self._policy = instance, policy
        self._prefix = f"resources.process.{os.getpid()}."
        self._retry_at = 0.0
        self._keys: KeyMap | None = insist(lambda: KeyMap(instance), START_SECONDS_MAX)

    def show(self, word: Word | None) -> None:
        """Write the state, or remove all keys. ClusterError when the daemon refuses."""
        if self._keys is None and time.monotonic() < self._retry_at:
            return
        try:
            self._keys = self._keys or KeyMap(self._instance)
            for name, kind, value in self._values(word):
                self._write(self._prefix + name, kind, value, is_kept=word is not None)
        except ClusterError as error:
            if error.code is CsError.ACCESS:
                raise
            self.close()
            self._retry_at = time.monotonic() + WRITE_RETRY_SECONDS

    def _values(self, word: Word | None) -> list[tuple[str, cmap.ValueType, int | str]]:
        recovery = "quit" if self._policy.restart is Restart.NEVER else "restart"
        return [
            ("recovery", cmap.ValueType.STRING, recovery),
            ("poll_period", cmap.ValueType.UINT64, self._policy.interval_ns // MS),
            ("last_updated", cmap.ValueType.UINT64, time.monotonic_ns()),
            ("state", cmap.ValueType.STRING, word.value if word else ""),
        ]

    def _write(self, name: str, kind: cmap.ValueType, value: int | str, *, is_kept: bool) -> None:
        assert self._keys is not None
        if is_kept:
            raw = Value(kind, cmap.encode_value(kind, value))
            self._keys.set(name, raw, WRITE_SECONDS_MAX)
            return
        try:
            self._keys.delete(name, WRITE_SECONDS_MAX)
        except ClusterError as error:
            if error.code is not CsError.NOT_EXIST:
                raise

    def close(self) -> None:
        """End the connection; the keys stay."""
        keys, self._keys = self._keys, None
        if keys is not None:
            keys.close()
