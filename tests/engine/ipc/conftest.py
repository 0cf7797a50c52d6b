"""Short polling intervals for the IPC tests. Forked servers inherit them."""

import pytest

from unisono._os.linux import acceptor
from unisono.engine.client import qb_client
from unisono.engine.ipc import connection


@pytest.fixture(autouse=True)
def short_polling_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(qb_client, "_LIVENESS_CHECK_SECONDS", 0.002)
    monkeypatch.setattr(connection, "HANGUP_POLL_SECONDS", 0.002)
    monkeypatch.setattr(acceptor, "BACKOFF_SECONDS", 0.002)
