"""A member's log of refusals, administrative actions and lost clients.

An administrator's actions are always logged. What any client can cause is limited for each client
and kind of event, so that a flood neither fills the disk nor hides what the others do.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from typing import Final

from unisono._base.errors import PermissionDenied
from unisono.replication.driver import ReplicaDriver
from unisono.store.server.clients import Principal
from unisono.store.state.catalog import Catalog
from unisono.store.state.effects import CommandDenied, SessionAbandoned
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.wire.permissions import show_name

LOG: Final = logging.getLogger("unisono.audit")
WINDOW_SECONDS: Final = 60.0
LINES_PER_WINDOW_MAX: Final = 50
SUBJECTS_MAX: Final = 256
"""The number of limits that are kept apart. Further clients share one."""
LINE_CHARS_MAX: Final = 1_200
RESUME_SECONDS: Final = 3.0
"""How long a disconnected holder has to resume its session before that is logged."""
_LEVELS: Final = {"refusals": logging.WARNING, "rejections": logging.WARNING}


class Audit:
    """Writes to the logger `unisono.audit`. Only the member's event loop may use it."""

    def __init__(self, driver: ReplicaDriver, catalog: Catalog) -> None:
        self.denied_requests = 0
        self._catalog = catalog
        self._absent: set[tuple[int, int]] = set()
        """The session and attempt of each holder that has just disconnected."""
        self._counts: Counter[tuple[str, str]] = Counter()
        self._timer: asyncio.TimerHandle | None = None
        self._driver, self._loop = driver, asyncio.get_running_loop()

    def close(self) -> None:
        """Report how many events have not been logged."""
        self._end_window()

    def record(self, who: object, action: str) -> None:
        """Log an administrative action that is about to be attempted."""
        LOG.info("%s", _clean(f"Administrative action by {who}: {action}"))

    def deny(self, who: Principal, action: str, level: str, name: bytes | None) -> PermissionDenied:
        """Log that a client lacks a permission on a name or the cluster, and return the error."""
        target = "the whole cluster" if name is None else show_name(name)
        problem = f"may not {action}: it lacks {level} permission on {target}"
        self.refuse(who.name, who.host, problem)
        return PermissionDenied(
            f"client {who.name} {problem} (it may {who.permissions.describe():.200})"
        )

    def refuse(self, name: str, host: str, problem: str) -> None:
        """Log a request that has been refused."""
        self.denied_requests += 1
        self.report("refusals", name, f"Permission denied: client {name} on {host} {problem}")

    def report(self, kind: str, name: str, text: str) -> None:
        """Log an event, unless the client `name` has caused too many of its kind lately."""
        if len(self._counts) >= SUBJECTS_MAX and (kind, name) not in self._counts:
            name = "other clients"
        self._counts[kind, name] += 1
        if self._counts[kind, name] <= LINES_PER_WINDOW_MAX:
            LOG.log(_LEVELS.get(kind, logging.INFO), "%s", _clean(text))
        if self._timer is None:
            self._timer = self._loop.call_later(WINDOW_SECONDS, self._end_window)

    def _end_window(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        counts, self._counts, self._timer = self._counts, Counter(), None
        for (kind, name), count in counts.items():
            if (excess := count - LINES_PER_WINDOW_MAX) > 0:
                level = _LEVELS.get(kind, logging.INFO)
                LOG.log(level, "Did not log %d further %s of %s", excess, kind, name)

    def on_denied(self, denial: CommandDenied) -> None:
        """Log a command that the catalog has refused, if its client is one of this member's."""
        session = denial.session
        if session.gateway == self._driver.core.client.id:
            self.refuse(session.identity, session.host, denial.problem)

    def on_disconnected(self, session: LeaseRecord, attempt: int) -> None:
        """Log a holder's disconnection, unless it resumes its session on any member.

        A client that moves to the primary disconnects just like one that has crashed.
        """
        self._absent.add(key := (session.id, attempt))
        self._loop.call_later(min(RESUME_SECONDS, session.seconds / 2), self._check_absence, *key)

    def _check_absence(self, lease: int, attempt: int) -> None:
        session = self._catalog.leases.find(lease)
        # A member that is out of sync cannot know whether the client has resumed elsewhere.
        if session and session.holdings and session.attempt == attempt and self._driver.is_synced:
            self._report_absence(session, self._catalog.describe_holdings(session))
        self._absent.discard((lease, attempt))

    def _report_absence(self, session: LeaseRecord, holdings: str) -> None:
        if (session.id, session.attempt) in self._absent:
            self._absent.remove((session.id, session.attempt))
            self._report_loss(session, "has disconnected without closing its session", holdings)

    def on_abandoned(self, loss: SessionAbandoned) -> None:
        """Log the loss of a holder on every member, since its own may have gone with it.

        A client that held nothing is no loss. Pools end their processes with `os._exit`.
        """
        is_own = loss.session.gateway == self._driver.core.client.id
        if loss.holdings and (is_own or self._driver.is_synced):
            self._report_absence(loss.session, loss.holdings)
            fate = "has crashed or exited" if loss.has_exited else "has crashed or is unreachable"
            self._report_loss(loss.session, f"{fate}: ending its session", loss.holdings)

    def _report_loss(self, session: LeaseRecord, event: str, holdings: str) -> None:
        text = f"Client {session.identity} on {session.host} (pid {session.process[1]}) {event}"
        self.report("lost sessions", session.identity, f"{text}; {holdings}")


def _clean(text: str) -> str:
    text = text[:LINE_CHARS_MAX]
    return text if text.isprintable() else repr(text)[1:-1]
