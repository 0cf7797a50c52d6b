"""`unisono worker` in each form, beside Dramatiq. `bench.queues` has the workers."""

from bench.applications.systems import Launcher, Plan
from bench.breadth.lab import Lab, row
from bench.queues.__main__ import Workers, start_servers
from bench.queues.command import BACKLOGS, measure_rate

SHARE = 1 / 3
"""The part of the backlogs of `bench.queues.command` that is drained here."""


@row(1, 10)
def worker(lab: Lab, n: int) -> None:
    """`n` processes drain a backlog. Their start and their last jobs are not timed."""
    lab.start()
    url = ",".join(lab.cluster.sockets)
    for form, count in BACKLOGS.items():
        rate = measure_rate(url, form, round(count * SHARE), n, is_command=True)
        lab.note(f"{form}, per job", wall=1 / rate)
    if "redis" in lab.peers:
        plan = Plan(lab.programs, lab.dir, sessions=0, seconds=0.5, rounds=1)
        servers = start_servers(Launcher(lab, lab.dir), "Dramatiq", plan)
        workers = Workers(lab, "Dramatiq", servers, n)
        workers.measure_rate(n, plan.seconds)  # this sizes the next backlog
        rate = workers.measure_rate(n, plan.seconds)
        for form in BACKLOGS:
            lab.note(f"{form}, per job", "dramatiq", wall=1 / rate)
