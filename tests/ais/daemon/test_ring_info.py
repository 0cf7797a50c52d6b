"""What the daemon asks about the ring before it serves anybody."""

from typing import Any

from tests.support.cases import in_one_test
from unisono.ais._daemon.ring_info import find_insecurity


@in_one_test(
    ("transport", "danger"),
    [
        ({"kind": "ust"}, ""),
        ({"kind": "knet", "crypto": "none/sha256"}, ""),
        ({"kind": "knet", "crypto": "none"}, "transport knet protects nothing without crypto_hash"),
        ({"kind": "knet"}, "transport knet protects nothing without crypto_hash"),
        ({"kind": "udpu"}, "transport udpu protects nothing"),
        ({}, "transport None protects nothing"),
    ],
)
def test_ring_when_anybody_could_pose_as_a_node_then_the_danger_is_named(
    transport: dict[str, Any], danger: str
) -> None:
    assert find_insecurity(None, {"daemon": {"transport": transport}}) == danger
