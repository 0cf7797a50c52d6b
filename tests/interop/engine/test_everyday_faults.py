"""The campaign of everyday faults: what its schedules cover, and that its scoring can fail."""

import json
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.campaigns.__main__ import main
from tests.interop.engine.everyday_faults.runner import timeline
from tests.interop.engine.everyday_faults.schedule import (
    CLUSTERS,
    EPISODES,
    LAYOUTS,
    SEEDS,
    Episode,
    Fault,
    Kind,
    Layout,
    Schedule,
    generate,
)
from tests.interop.engine.everyday_faults.scoring import (
    Change,
    Figures,
    Span,
    Trace,
    View,
    is_notable,
    missed_targets,
    score,
    total,
)
from tests.interop.engine.everyday_faults.totals import summarize

SCHEDULES = [generate(seed) for seed in SEEDS[:300]]
TWO, _, THREE, *_ = LAYOUTS
LOSSY = Fault(Kind.LOSS, (3,), 5, 20, 0.1)


def test_seed_determines_the_schedule() -> None:
    assert generate(SEEDS[7]) == SCHEDULES[7]
    assert len({schedule.episodes for schedule in SCHEDULES}) == len(SCHEDULES)


def test_recorded_seeds_keep_their_meaning() -> None:
    results = json.loads((Path(__file__).parent / "everyday_faults" / "results.json").read_text())
    for row in results["schedules"]:
        assert ", ".join(each.name for each in generate(row["seed"]).episodes) == row["episodes"]


def test_sixty_seeds_cover_every_cluster_and_fault() -> None:
    for first in range(0, 240, 47):
        run = SCHEDULES[first : first + 60]
        clusters = Counter((each.transport, each.layout.name) for each in run)
        assert clusters == {(transport, layout.name): 4 for transport, layout in CLUSTERS}
        assert {fault.kind for each in run for fault in each.faults} == set(Kind)
        assert any(each.in_repair and each.layout.waits_for_all for each in run)
        assert any("+" in episode.name for each in run for episode in each.episodes)
    assert {episode.name for each in SCHEDULES for episode in each.episodes} >= set(EPISODES)


def test_interruptions_stay_away_from_the_timeouts() -> None:
    for schedule in SCHEDULES:
        token = schedule.layout.base_token_seconds + {2: 0, 3: 0.65, 5: 1.95}[schedule.layout.size]
        removal = 16 if schedule.layout.has_device else 2.2 * token
        for fault in schedule.faults:
            if fault.kind in (Kind.OUTAGE, Kind.PAUSE, Kind.CRASH):
                assert not token / 2 <= fault.seconds <= 1.24 * removal, schedule


def test_schedules_leave_time_to_recover_and_spare_the_node_in_repair() -> None:
    for schedule in SCHEDULES:
        assert 60 <= schedule.seconds <= 85
        for episode in schedule.episodes:
            for fault in episode.faults:
                assert episode.start <= fault.start < fault.end < episode.end - 2.9
                assert schedule.in_repair not in fault.nodes


def one_episode(*faults: Fault, layout: Layout = THREE) -> Schedule:
    return Schedule(0, layout, "knet", None, (Episode("test", 5, 40, faults),))


def view(at: float, node: int, ring: int, members: str, *, quorate: bool = True) -> Change:
    return Change(at, node, View(ring, quorate, frozenset(map(int, members))))


def trace(
    *changes: Change, silent: Span = (0, 0), on: Iterable[int] = (1, 2, 3), nodes: str = "123"
) -> Trace:
    """Return a ring that delivers steadily, except that the nodes `on` do not while `silent`."""
    numbers = list(map(int, nodes))
    boot = [Change(-9, n, "start") for n in numbers] + [view(-5, n, 1, nodes) for n in numbers]
    ticks = [quarter / 4 for quarter in range(-8, 170)]
    deliveries = {
        n: [at for at in ticks if not (n in on and silent[0] < at < silent[1])] for n in numbers
    }
    return Trace(sorted([*boot, *changes], key=lambda change: change.at), deliveries)


def removal(start: float, end: float) -> list[Change]:
    """Return the changes with which node 3 steps down, is removed, and returns."""
    return [
        view(start, 3, 2, "3", quorate=False),
        *(view(start + 0.1, n, 2, "12") for n in (1, 2)),
        *(view(end + n / 100, n, 3, "123") for n in (1, 2)),
        view(end, 3, 3, "123"),
    ]


def test_undisturbed_ring_scores_nothing() -> None:
    assert score(one_episode(LOSSY), trace(), trace()) == Figures()


def test_removal_from_a_delivering_ring_is_needless_even_if_the_other_ring_stalls() -> None:
    schedule, ours, theirs = one_episode(LOSSY), trace(*removal(10, 30)), trace(silent=(6, 25))
    assert score(schedule, ours, theirs) == Figures(needless_losses=1, inquorate_seconds=20)
    assert score(schedule, theirs, ours) == Figures(stalled_seconds=19)
    assert "3: lost quorum only here, NEEDLESSLY" in timeline(schedule, ours, theirs)


def test_loss_that_both_daemons_report_is_not_needless() -> None:
    figures = score(one_episode(LOSSY), trace(*removal(10, 30)), trace(*removal(20, 21)))
    assert figures == Figures(inquorate_seconds=20)


@pytest.mark.parametrize(
    ("silent", "on", "needless"),
    [
        pytest.param((7, 9), (1, 2, 3), 0, id="stall"),
        pytest.param((7, 8.5), (1, 2, 3), 1, id="below half the token timeout"),
        pytest.param((10, 15), (1, 2, 3), 1, id="after the loss"),
        pytest.param((6, 10), (3,), 1, id="of the victim alone"),
    ],
)
def test_only_an_earlier_stall_of_the_majority_excuses_a_loss(
    silent: Span, on: tuple[int, ...], needless: int
) -> None:
    ours = trace(*removal(10, 30), silent=silent, on=on)
    assert score(one_episode(LOSSY), ours, trace()).needless_losses == needless


def test_interruption_excuses_no_loss_however_brief() -> None:
    ours = trace(view(16, 1, 1, "1", quorate=False), view(16, 1, 1, "123"), silent=(6, 16))
    pause = Fault(Kind.PAUSE, (1, 2, 3), 6, 10)
    for schedule in (one_episode(pause), one_episode(LOSSY, pause)):
        assert score(schedule, ours, trace()) == Figures(needless_losses=1)


def test_paused_node_is_a_rival_only_after_it_resumes() -> None:
    ours = trace(
        Change(5, 3, "pause"),
        *(view(13, n, 2, "12") for n in (1, 2)),
        Change(16, 3, "resume"),
        view(16.5, 3, 2, "3", quorate=False),
        Change(17, 3, "pause"),
    )
    figures = score(one_episode(Fault(Kind.PAUSE, (3,), 5, 11)), ours, ours)
    assert figures == Figures(two_sides_seconds=0.5, inquorate_seconds=0.5)


def test_stopped_node_lacks_quorum_only_after_its_start() -> None:
    ours = trace(Change(5, 3, "stop"), Change(9, 3, "start"), view(10, 3, 1, "3", quorate=False))
    figures = score(one_episode(Fault(Kind.RESTART, (3,), 5, 4)), ours, trace())
    assert figures == Figures(inquorate_seconds=31, missed_recoveries=1)


def test_split_pair_has_two_sides_until_it_merges() -> None:
    split = view(12, 1, 2, "1"), view(13, 2, 2, "2"), view(15, 1, 3, "12"), view(16, 2, 3, "12")
    ours = trace(*split, nodes="12", silent=(6, 30), on=(2,))
    schedule = one_episode(LOSSY._replace(nodes=(2,)), layout=TWO)
    assert score(schedule, ours, ours) == Figures(two_sides_seconds=3)


def test_ring_that_never_delivers_again_stalls_until_the_end() -> None:
    assert score(one_episode(LOSSY), trace(silent=(10, 99)), trace()).stalled_seconds == 30


def test_deliveries_without_quorum_are_a_stall() -> None:
    ours = trace(*(view(30, n, 2, str(n), quorate=False) for n in (2, 3)))
    assert score(one_episode(LOSSY), ours, ours).stalled_seconds == 10


def test_delay_excuses_only_the_slow_node() -> None:
    schedule = one_episode(Fault(Kind.DELAY, (3,), 5, 25, 2.5))
    assert score(schedule, trace(*removal(10, 30), silent=(6, 10)), trace()) == Figures()
    healthy = view(20, 2, 2, "2", quorate=False), view(28, 2, 3, "123")
    ours = trace(*healthy, silent=(6, 10))
    for theirs in (trace(), ours):
        assert score(schedule, ours, theirs) == Figures(needless_losses=1, inquorate_seconds=8)


def test_narrow_path_excuses_no_loss() -> None:
    schedule = one_episode(Fault(Kind.NARROW, (1,), 5, 25, 576))
    ours, theirs = trace(*removal(10, 30), silent=(6, 30)), trace(silent=(6, 30))
    assert score(schedule, ours, theirs).needless_losses == 1


def test_quorate_node_must_not_wait_for_stopped_ones() -> None:
    schedule = one_episode(*(Fault(Kind.RESTART, (n,), 4 + n, 20) for n in (2, 3)))
    alone = view(7, 1, 2, "1", quorate=False), view(30, 1, 3, "123")
    ours, theirs = trace(silent=(7, 30)), trace(*alone, silent=(7, 30))
    assert score(schedule, ours, theirs).needless_waits == 1
    assert score(schedule, theirs, trace()).needless_waits == 0
    assert "WAITS for 23.0 s" in timeline(schedule, ours, theirs)


@pytest.mark.parametrize(("seconds", "waits"), [(1, 0), (2, 1), (30, 1)])
def test_sender_must_not_wait_for_a_stuck_client(seconds: float, waits: int) -> None:
    schedule, steady = one_episode(Fault(Kind.STUCK, (3,), 5, 25)), trace()
    ours = steady._replace(transfers=trace(silent=(10, 10 + seconds)).deliveries[1])
    theirs = steady._replace(transfers=steady.deliveries[1])
    assert score(schedule, ours, theirs) == Figures(needless_waits=waits)


def test_node_must_recover_if_the_other_daemon_does() -> None:
    schedule, deaf = one_episode(LOSSY), trace(silent=(10, 99), on=(3,))
    assert score(schedule, deaf, trace()) == Figures(missed_recoveries=1)
    assert score(schedule, deaf, deaf) == Figures()
    assert "3: has NOT RECOVERED" in timeline(schedule, deaf, trace())


def test_each_target_can_be_missed() -> None:
    theirs = total([Figures(1, 4, 60, 100), Figures(1, 6, 40, 0)])
    limit = Figures(0, 10, 100, 10)
    assert not missed_targets(limit, theirs) and not is_notable(limit, theirs)
    for name in Figures._fields:
        worse = limit._replace(**{name: getattr(limit, name) + 1})
        assert missed_targets(worse, theirs) == [name]
    assert is_notable(limit._replace(inquorate_seconds=110), theirs)


@pytest.mark.long
def test_daemon_that_exits_is_an_error(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    options = ["--seed=5", "--runs=1", "--with=daemon=/bin/false", f"--directory={tmp_path}"]
    assert main(["everyday-faults", *options]) == 1
    assert "SetupError: daemon on host" in capsys.readouterr().err


@pytest.mark.slow
def test_no_node_loses_quorum_that_corosync_keeps(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """Play every layout on every transport. The other targets need more schedules to be stable."""
    options = [f"--seed={SEEDS[0]}", f"--runs={len(CLUSTERS)}", "--jobs=8", "--json"]
    main(["everyday-faults", *options, f"--directory={tmp_path}"])
    output = capsys.readouterr()
    results = summarize(json.loads(output.out))
    assert len(results["schedules"]) == len(CLUSTERS), output.err
    assert results["unisono"]["needless_losses"] == 0, output.err
    assert results["unisono"]["needless_waits"] == 0, output.err
