"""Real daemons exclude a silent member without waiting for Totem's timeouts."""

import pytest

from tests.interop.engine.rings import assert_load_ordered
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.secure import encrypted_corosync, secure, status

pytestmark = pytest.mark.root

TIMERS = {
    "token": 10_000,
    "token_retransmits_before_loss_const": 40,
    "consensus": round(10 * SECONDS_MAX * 1000),
    "failover_timeout": 1000,
}
"""Totem alone would need ten times as long to remove a member as the test waits."""


@pytest.mark.parametrize("transport", ["ust", "knet"])
def test_paused_member_is_excluded_before_the_consensus_timeout(transport: str) -> None:
    with (secure if transport == "ust" else encrypted_corosync)("uuu", totem=TIMERS) as lab:
        lab.form()
        lab.freeze(2)
        lab.wait_views([1, 3])
        assert_load_ordered(lab, [1, 3], messages=10)
        lab.thaw(2)
        lab.wait_views()


def test_corosync_member_selects_its_timers_for_the_ring() -> None:
    with encrypted_corosync("ucu", totem=TIMERS) as lab:
        lab.form()
        assert [status(lab, n)["failover_timeout_ms"] for n in (1, 3)] == [0, 0]
