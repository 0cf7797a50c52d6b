"""Ring timing for the embedded members that tests start in this process."""

from dataclasses import replace
from typing import Any

import pytest

from unisono._base.ids import MS, SECOND
from unisono.engine.config.settings import Settings
from unisono.engine.net.links import link
from unisono.engine.net.ust import peer
from unisono.store.embedded import running_member
from unisono.store.embedded.running_member import make_settings


@pytest.fixture(autouse=True)
def ring_timing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the delays that tests wait for, and lengthen the timeouts that must not expire."""

    def make_test_settings(*arguments: Any) -> Settings:
        settings = make_settings(*arguments)
        ring = replace(
            settings.ring,
            start_delay_ns=5 * MS,
            join_ns=10 * MS,
            merge_ns=20 * MS,
            token_timeout_ns=30 * SECOND,
        )
        return replace(settings, ring=ring)

    monkeypatch.setattr(running_member, "make_settings", make_test_settings)
    monkeypatch.setattr(running_member, "recommended_timeout_ns", lambda _count: 0)
    monkeypatch.setattr(running_member, "INCOMPLETE_REFRESH_SECONDS", 0.02)
    monkeypatch.setattr(running_member, "COMPLETE_REFRESH_SECONDS", 0.02)
    monkeypatch.setattr(peer, "HELLO_RETRY_NS_MIN", 10 * MS)
    monkeypatch.setattr(link, "FAST_PING_NS", 5 * MS)


@pytest.fixture
def fast_failover(ring_timing: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Exclude a killed member soon, but still tolerate a busy host."""
    monkeypatch.setattr(running_member, "recommended_timeout_ns", lambda _count: SECOND)
