"""Reading the status of unisonod together with fresh reports from its peers."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from unisono import blocking
from unisono._base.errors import ConnectionLost, WireError
from unisono._cli.doctor.ring_rules import is_reforming
from unisono._client.daemon_status import check_ring_status, read_status
from unisono._client.discovery import status_endpoint

if TYPE_CHECKING:
    from unisono._base.status import Status

POLL_INTERVAL_SECONDS: Final = 0.1
ABSENT_WAIT_SECONDS: Final = 1.0
"""How long to wait for nodes whose links are down, which may still get an answer through."""
WAIT_SECONDS_MAX: Final = 3.0


def read_ring_status(instance: Path | None) -> Status:
    """Return the status once the peers have answered, or have had the time to.

    Raises:
        UnisonoError: If the daemon is unreachable or does not respond.
    """
    start = time.monotonic()
    while True:
        status = _read(instance)
        if _is_complete(status, time.monotonic() - start):
            return status
        time.sleep(POLL_INTERVAL_SECONDS)


def _read(instance: Path | None) -> Status:
    try:
        return cast("Status", check_ring_status(read_status(status_endpoint(instance))))
    except (ConnectionLost, WireError):
        # The daemon is absent or busy, or denies access. The stream protocol says which.
        with blocking.connect(instance, protocol="stream") as node:
            return cast("Status", node.status(diagnosis=True))


def _is_complete(status: Status, seconds: float) -> bool:
    if "diagnosis" not in status or seconds >= WAIT_SECONDS_MAX:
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
