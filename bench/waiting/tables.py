"""The groups of rows. Each starts rings of its own, and measures them in paired rounds."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from bench.applications.report import collect
from bench.engine.ring import NODES
from bench.pairs import alternate
from bench.waiting import patterns, programs, report
from bench.waiting.patterns import Pattern
from bench.waiting.rings import Engine, busy_host, form_rings
from tests.rigs.namespaces.ring import RingLab

Rows: TypeAlias = Iterator[tuple[str, dict[str, Any]]]
"""The title of each row, and its figures as `collect` returns them."""


class Plan(NamedTuple):
    engines: Mapping[str, Engine]
    rounds: int
    pmxcfs: Path | None


def _take_turns(plan: Plan, labs: Mapping[str, RingLab], title: str, pattern: Pattern) -> Rows:
    runs = alternate(labs, pattern.run, plan.rounds)
    yield title, collect("µs", {name: [x.wait_us for x in runs[name]] for name in runs})
    if title == report.MOVE:
        yield report.CPU, collect("µs", {name: [x.cpu_us for x in runs[name]] for name in runs})


def measure_three_nodes(plan: Plan) -> Rows:
    with form_rings(plan.engines, NODES) as labs:
        yield from _take_turns(plan, labs, report.STAY, Pattern("stay", 600))
        yield from _take_turns(plan, labs, report.MOVE, Pattern("move", 150, 2000))
        yield from _take_turns(plan, labs, report.ASK, Pattern("ask", 150, 2000))
        yield from _take_turns(plan, labs, report.RARE, Pattern("move", 20, 20_000))
        yield from _take_turns(plan, labs, report.ALL, Pattern("all", 400))


def measure_busy_host(plan: Plan) -> Rows:
    with form_rings(plan.engines, NODES) as labs, busy_host():
        yield from _take_turns(plan, labs, report.STAY, Pattern("stay", 200))
        yield from _take_turns(plan, labs, report.MOVE, Pattern("move", 60, 2000))
        yield from _take_turns(plan, labs, report.ASK, Pattern("ask", 60, 2000))
        yield from _take_turns(plan, labs, report.ALL, Pattern("all", 100))


def measure_five_nodes(plan: Plan) -> Rows:
    with form_rings(plan.engines, 5, delay_us=100) as labs:
        yield from _take_turns(plan, labs, report.STAY, Pattern("stay", 250))
        yield from _take_turns(plan, labs, report.MOVE, Pattern("move", 125, 2000))
        yield from _take_turns(plan, labs, report.ASK, Pattern("ask", 100, 2000))


def measure_sixteen_nodes(plan: Plan) -> Rows:
    with form_rings(plan.engines, 16) as labs:
        yield from _take_turns(plan, labs, report.STAY, Pattern("stay", 100))
        yield from _take_turns(plan, labs, report.MOVE, Pattern("move", 50, 5000))
        yield from _take_turns(plan, labs, report.ASK, Pattern("ask", 40, 5000))


def measure_daemon(plan: Plan) -> Rows:
    with form_rings(plan.engines, NODES) as labs:
        idle = [patterns.measure_idle_cpu(labs) for _ in range(plan.rounds)]
        yield report.IDLE, collect("µs", {name: [x[name] for x in idle] for name in labs})
        yield report.MEMORY, collect("MB", alternate(labs, patterns.measure_memory, plan.rounds))
        leaves = alternate(labs, patterns.time_clean_leave, plan.rounds, warm_up=False)
        yield report.LEAVE, collect("µs", leaves)


def _update(plan: Plan, started: AbstractContextManager[programs.Program]) -> Rows:
    loads: dict[str, AbstractContextManager[None]] = {"": nullcontext(), report.BUSY: busy_host()}
    with started as program:
        for remark, load in loads.items():
            with load:
                for title, nodes in {report.ONE_NODE: [2], report.IN_TURN: [1, 2, 3]}.items():
                    runs = alternate(program.labs, partial(program.run, nodes=nodes), plan.rounds)
                    yield title + remark, collect("µs", runs)


def measure_pacemaker(plan: Plan) -> Rows:
    return _update(plan, programs.start_pacemaker(plan.engines))


def measure_pmxcfs(plan: Plan) -> Rows:
    if not plan.pmxcfs:
        raise SystemExit("bench: the table pmxcfs needs the program's path in UNISONO_PMXCFS")
    return _update(plan, programs.start_pmxcfs(plan.engines, plan.pmxcfs))


TABLES: Final[dict[str, Callable[[Plan], Rows]]] = {
    "three": measure_three_nodes,
    "busy": measure_busy_host,
    "five": measure_five_nodes,
    "sixteen": measure_sixteen_nodes,
    "daemon": measure_daemon,
    "pacemaker": measure_pacemaker,
    "pmxcfs": measure_pmxcfs,
}
