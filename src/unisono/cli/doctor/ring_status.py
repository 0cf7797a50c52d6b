"""Reading the status of unisonod together with fresh reports from its peers."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from unisono._base.errors import ConnectionLost, WireError
from unisono.cli.doctor.ring_rules import is_reforming
from unisono.engine.client.daemon_status import check_ring_status, read_status
from unisono.engine.client.discovery import status_endpoint
from unisono.engine.client.sync.node import connect

if TYPE_CHECKING:
    from unisono.engine.status import Status

POLL_INTERVAL_SECONDS: Final = 0.1
ABSENT_WAIT_SECONDS: Final = 1.0
"""How long to wait for nodes whose links are down, which may still get an answer through."""
WAIT_SECONDS_MAX: Final = 3.0


def await_reports(instance: Path | None, asked_at: float) -> Status:
    """Return the status once the peers have answered, or have had the time to.

    Also wait for a check of the daemon's files that began after the monotonic time `asked_at`.

    Raises:
        UnisonoError: If the daemon is unreachable or does not respond.
    """
    start = time.monotonic()
    while True:
        status, now = read_ring_status(instance), time.monotonic()
        is_ready = _is_complete(status, now - start) and _is_checked(status, now - asked_at)
        if is_ready or now - start >= WAIT_SECONDS_MAX:
            return status
        time.sleep(POLL_INTERVAL_SECONDS)


def read_ring_status(instance: Path | None) -> Status:
    """Return the current status. This makes the daemon query its peers and check its files."""
    try:
        return cast("Status", check_ring_status(read_status(status_endpoint(instance))))
    except (ConnectionLost, WireError):
        # The daemon is absent or busy, or denies access. The stream protocol says which.
        with connect(instance, protocol="stream") as node:
            return cast("Status", node.status(diagnosis=True))


def _is_checked(status: Status, seconds: float) -> bool:
    check = status.get("self_check")
    return check is None or (not check["is_pending"] and check["age_ms"] <= 1_000 * seconds)


def _is_complete(status: Status, seconds: float) -> bool:
    if "diagnosis" not in status:
        return True
    if is_reforming(status):
        return False
    matrix = status["diagnosis"]["matrix"]
    answered = {row["node"] for row in matrix if row["age_ms"] <= 1_000 * seconds}
    peers = status.get("daemon", {}).get("transport", {}).get("peers", ())
    missing = [peer for peer in peers if peer["node"] not in answered]
    if seconds >= ABSENT_WAIT_SECONDS:
        is_mixed = not status.get("all_unisono")  # Corosync never answers
        return is_mixed or not any(link["up"] for peer in missing for link in peer["links"])
    return not missing
