"""Celery, with the same system as its broker and its result backend."""

import os
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from bench.breadth.lab import BIN, Lab, row
from tests.rigs.processes.programs import kill_group

CELERY_APP: Final = """
import os, time, celery, unisono.contrib.celery
app = celery.Celery(broker=os.environ["URL"], backend=os.environ["URL"])
app.conf.task_acks_late = True
@app.task(name="same")
def same(x): return x
@app.task(name="total")
def total(x): return len(x)
@app.task(name="late")
def late(due): return time.time() - due
"""


@row(100, 1000)
def celery_groups(lab: Lab, n: int) -> None:
    celery(lab, n, send_groups)


def send_groups(lab: Lab, system: str, n: int) -> None:
    from celery import group

    sys.path.insert(0, str(Path.cwd()))
    from tasks import same

    group(map(same.s, range(20)))().get(timeout=120)
    rounds = max(2, 500 // n)
    with lab.timed("group, per task", rounds * n, system):
        for _ in range(rounds):
            assert len(group(map(same.s, range(n)))().get(timeout=300)) == n


@row(100, 1000)
def celery(lab: Lab, n: int, sender: Callable[[Lab, str, int], None] | None = None) -> None:
    (lab.dir / "tasks.py").write_text(CELERY_APP)
    urls = {
        "unisono": f"unisono://{lab.url}",
        **{system: server.url for system, server in lab.redises},
    }
    for system, url in urls.items():
        os.environ["URL"] = url
        worker = lab.spawn(
            system,
            BIN / "celery",
            "-A",
            "tasks",
            "worker",
            "-c",
            4,
            "--without-mingle",
            "--without-gossip",
            env=os.environ | {"C_FORCE_ROOT": "1"},
        )
        lab.run_part(system, [], sender or send_tasks, n)
        kill_group(worker)


def send_tasks(lab: Lab, system: str, n: int) -> None:
    from celery import chain, chord, group

    sys.path.insert(0, str(Path.cwd()))
    from tasks import app, late, same, total

    same.delay(0).get(timeout=120)
    with lab.timed("delay and get", 50, system):
        for i in range(50):
            same.delay(i).get(timeout=120)
    with lab.timed("group, per task", n, system):
        result = group(map(same.s, range(n)))()
        assert len(result.get(timeout=300)) == n
    with lab.timed("GroupResult.completed_count, per task", n, system):
        assert (
            app.GroupResult(
                "g", [app.AsyncResult(each.id) for each in result.results]
            ).completed_count()
            == n
        )
    with lab.timed("GroupResult.forget, per task", n, system):
        result.forget()
    with lab.timed("chord, per task", n, system):
        assert chord(map(same.s, range(n)))(total.s()).get(timeout=300) == n
    with lab.timed("chain, per task", n // 10, system):
        chain(same.s(0), *(same.s() for _ in range(n // 10)))().get(timeout=300)
    with lab.timed("countdown of 2 s, per task", n, system):
        results = [late.apply_async([time.time() + 2], countdown=2) for _ in range(n)]
        delays = [each.get(timeout=300) for each in results]
    lab.note("countdown: lateness", system, wall=statistics.median(delays))
    with lab.timed("inspect().ping", 10, system):
        for _ in range(10):
            assert app.control.inspect(limit=1, timeout=30).ping()
