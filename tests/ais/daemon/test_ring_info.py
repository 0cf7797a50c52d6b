"""Tests for the daemon's check of the ring's security."""

from typing import Any

from tests.support.cases import in_one_test
from unisono.ais.daemon.facilities import find_insecurity


@in_one_test(
    ("transport", "danger"),
    [
        ({"kind": "ust"}, ""),
        ({"kind": "knet", "crypto": "none/sha256"}, ""),
        ({"kind": "knet", "crypto": "none"}, "knet is used without crypto_hash"),
        ({"kind": "knet"}, "knet is used without crypto_hash"),
        ({"kind": "udpu"}, "transport udpu is unauthenticated"),
        ({}, "transport None is unauthenticated"),
    ],
)
def test_unauthenticated_transport_is_reported(transport: dict[str, Any], danger: str) -> None:
    assert find_insecurity(None, {"daemon": {"transport": transport}}) == danger
