"""Single runs against real daemons. Their timing varies, so a seed need not fail every time."""

import json
import shutil
import sys
from collections import Counter
from pathlib import Path

from tests.campaigns.runner import Trace
from tests.interop.engine.configurations import histories, player
from tests.interop.engine.everyday_faults import runner as everyday
from tests.interop.engine.everyday_faults import scoring
from tests.interop.engine.everyday_faults.schedule import generate
from tests.interop.fencing.chaos import runner as chaos
from tests.interop.fencing.chaos.layouts import LAYOUTS
from tests.rigs.namespaces.ring import BIN, DAEMONS


def everyday_faults(
    seed: int, *, directory: Path, daemon: str = str(BIN / "unisonod"), trace: Trace = None
) -> Counter[str]:
    """Play a schedule to `daemon` and to Corosync. Keep the logs if it went worse for `daemon`."""
    result = everyday.run(generate(seed), Path(daemon).absolute(), directory)
    ours, theirs = result.unisono, result.corosync
    (directory / "figures.json").write_text(json.dumps(result.to_json()))
    if trace:
        trace(f"{result.timeline}\nlogs: {directory}")
    elif not scoring.is_notable(ours, theirs):
        for side in ("unisono", "corosync"):
            shutil.rmtree(directory / side)
    # The targets that are ratios apply only to the totals of many schedules.
    missed = [
        name for name in scoring.missed_targets(ours, theirs) if not scoring.TARGETS[name].ratio_max
    ]
    assert not missed, f"{', '.join(missed)}; logs: {directory}\n{result.timeline}"
    return Counter(ours._asdict()) + Counter(
        {f"corosync {name}": figure for name, figure in theirs._asdict().items()}
    )


def judge_everyday_totals(events: Counter[str]) -> str:
    ours, theirs = (
        scoring.Figures(*(events[prefix + name] for name in scoring.Figures._fields))
        for prefix in ("", "corosync ")
    )
    missed = ", ".join(scoring.missed_targets(ours, theirs))
    return missed and f"the totals miss the targets for {missed}: ours {ours}, Corosync {theirs}"


def configurations(
    seed: int,
    *,
    corosync: str = "corosync",
    daemon: str = str(BIN / "unisonod"),
    trace: Trace = None,
) -> Counter[str]:
    """Play a history of files and reloads to `corosync` and to `daemon`."""
    ours = str(Path(daemon).absolute()), *DAEMONS["r"][1:]
    return player.play(histories.generate(seed), (corosync, "-f"), ours, trace)


def fencing_chaos(
    seed: int,
    *,
    directory: Path,
    layout: str = "",
    requests: str = "50",
    programs: str = str(BIN),
    replay: str = "",
    keep_going: str = "",
    trace: Trace = None,
) -> Counter[str]:
    """Send random requests to one layout, or `replay` the steps that a failed run has logged."""
    chosen = LAYOUTS[layout or [*LAYOUTS][seed % len(LAYOUTS)]]
    settings = chaos.Settings(Path(programs).absolute(), directory, seed, bool(keep_going))
    steps = chaos.read_log(Path(replay, chosen.name)) if replay else None
    lines: list[str] = []
    count = sys.maxsize if replay else int(requests)
    summary = chaos.run(chosen, count, settings, trace or lines.append, steps)
    assert not summary.violations, "\n".join(
        [*lines, f"{dict(summary.violations)}; for the same steps, add --with replay={directory}"]
    )
    if trace:
        trace(f"{summary}\nlogs: {directory}")
    else:
        shutil.rmtree(directory)
    counts = {name: count for name, count in vars(summary).items() if isinstance(count, int)}
    return Counter(counts | {f"required in {chosen.name}": summary.required}) + summary.cases
