"""Suspends the default failover timeout while a cluster manager that fences is running.

Under such a manager, excluding a node gets it fenced, and watchdog and quorum device timeouts have
been chosen to match the token timeout. Every node sees the manager's process groups and the quorum
device, so all members of a ring switch at the same point in the message order.
"""

from collections.abc import Callable
from typing import Final

from unisono._base.config.reload_interface import FailoverSuspended
from unisono._base.config.settings import Failover
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import LeasesRefused

_MANAGERS: Final = {
    b"pacemakerd": "Pacemaker",
    b"stonith-ng": "Pacemaker",
    b"crmd": "Pacemaker",
    b"sbd:cluster": "sbd",
    b"dlm:controld": "dlm_controld",
    b"pve_dcdb_v1": "pmxcfs",
}
MANAGER_GROUPS: Final = _MANAGERS | {name + b"\0": manager for name, manager in _MANAGERS.items()}
"""The manager that joins each group. C programs usually count the final NUL as part of the name."""
QUORUM_DEVICE: Final = "a quorum device"


class FailoverPolicy:
    """Decides whether the configured failover timeout is in force."""

    __slots__ = ("_configured", "_dependents", "_emit", "_is_refused", "_log", "_suspended_for")

    def __init__(
        self,
        configured: Failover,
        emit: Callable[[FailoverSuspended], None],
        log: Callable[[LogEvent, int, int, str], None],
    ) -> None:
        self._configured = configured
        self._emit = emit
        self._log = log
        self._dependents: dict[bytes | str, str] = {}
        """The components that rely on Corosync's timers, by the group or other sign of each."""
        self._suspended_for = ""
        self._is_refused = False

    @property
    def effective(self) -> Failover:
        """The timeout that is in force, and the reason for it."""
        if self._suspended_for:
            return Failover(0, f"{self._suspended_for} depends on the token timeout")
        if self._is_refused and self._configured.timeout_ns:
            return Failover(0, "another member depends on the token timeout")
        return self._configured

    def on_refusal(self, report: LeasesRefused) -> None:
        """Record whether a member holds no lease, which rules out fast failover for its ring."""
        self._is_refused = report.is_refused

    def reconfigure(self, configured: Failover) -> None:
        """Apply a reloaded configuration."""
        self._configured = configured
        self._update()

    def on_group(self, name: bytes, *, exists: bool) -> None:
        """Record whether a process group has members."""
        if manager := MANAGER_GROUPS.get(name):
            self._record(name, manager, is_present=exists)

    def on_device(self, *, is_registered: bool) -> None:
        """Record whether any member has registered a quorum device."""
        self._record(QUORUM_DEVICE, QUORUM_DEVICE, is_present=is_registered)

    def _record(self, sign: bytes | str, dependent: str, *, is_present: bool) -> None:
        if is_present:
            self._dependents[sign] = dependent
        else:
            self._dependents.pop(sign, None)
        self._update()

    def _update(self) -> None:
        configured, was_suspended = self._configured, bool(self._suspended_for)
        is_default = configured.timeout_ns and not configured.is_explicit
        self._suspended_for = next(iter(self._dependents.values()), "") if is_default else ""
        if bool(self._suspended_for) == was_suspended:
            return
        self._emit(FailoverSuspended(not was_suspended))
        if not was_suspended:
            self._log(LogEvent.FAILOVER_SUSPENDED, 0, 0, self._suspended_for)
        elif configured.timeout_ns:
            self._log(LogEvent.FAILOVER_RESUMED, 0, 0, "")
