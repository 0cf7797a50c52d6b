"""Administrative histories: fixed seeds, and the model of Corosync."""

import pytest

from tests.simulation.administration.corosync import Corosync
from tests.simulation.administration.history import File, History, Step, draw_history
from tests.simulation.administration.run import Run
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono.engine.net.links.path_mtu import PathMtu

THREE, FIVE = File("111"), File("11111")


@pytest.mark.long
@pytest.mark.parametrize("seed", [5, 6, 8])
def test_generated_history_keeps_all_promises(seed: int) -> None:
    Run(draw_history(seed)).execute()


def test_added_node_leaves_no_timer_due_for_ever() -> None:
    """More nodes stretch the interval of the path MTU check, whose timer may be set already."""
    path = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND)
    path._confirmed, path._check_at = 1_000, Nanos(MS)
    path.due_probes(0, Nanos(MS), with_heartbeat=False)
    assert path.deadline is None or path.deadline > MS


def test_printed_history_can_be_pasted_into_a_test() -> None:
    history = draw_history(1)
    assert eval(str(history), {"History": History, "Step": Step, "File": File}) == history  # noqa: S307  # The text is our own.


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_one_new_file_raises_the_expected_votes_of_corosync(is_reloaded: bool) -> None:
    """Only node 2 has the file that adds two nodes, and then it restarts among them."""
    files = {NodeId(n): THREE if n in (1, 3) else FIVE for n in range(1, 6)}
    corosync = Corosync(lambda _a, _b: True)
    for node in THREE.votes:
        corosync.start(node, THREE)
    corosync.form_rings()
    if is_reloaded:
        corosync.reload(NodeId(1), files, ())
    for node in map(NodeId, (2, 4, 5)):
        corosync.start(node, FIVE)
    assert corosync.may_split != is_reloaded


@pytest.mark.long
def test_restarted_node_needs_a_quorum_under_its_own_new_file() -> None:
    steps = (
        Step("write", (2, 4, 5), FIVE),
        Step("reload", (2,), pause_ms=2_000),
        Step("write", (1,), FIVE),
        Step("restart", (1,)),
        Step("cut", (1, 3)),
        Step("restart", (2, 4, 5)),
    )
    Run(History(1, "udpu", THREE, steps)).execute()


@pytest.mark.long
def test_restart_of_a_node_that_missed_a_reload_restores_quorum() -> None:
    steps = (
        Step("cut", (1,)),
        Step("write", (2, 3, 4), File("11")),
        Step("reload", (2,), pause_ms=2_000),
        Step("agree", file=File("11")),
    )
    Run(History(1, "udpu", File("1111"), steps)).execute()
