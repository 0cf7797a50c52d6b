"""The driver for tooz, beside its own driver for Redis."""

from contextlib import ExitStack
from typing import Final

from bench.breadth.lab import Lab, row

TOOZ: Final = ("tooz==9.2.0",)


@row(3, 30)
def tooz(lab: Lab, n: int) -> None:
    """A group with `n` members, of which one makes the calls. A lock stands beside two writes."""
    lab.import_from(TOOZ)
    from tooz import coordination

    for system, url in {
        "unisono": f"unisono://{lab.url}",
        **{x: server.url for x, server in lab.redises},
    }.items():
        with ExitStack() as stack:
            with lab.timed("start and join, per member", n, system):
                for i in range(n):
                    me = coordination.get_coordinator(url + "?timeout=120", b"m%d" % i)
                    me.start()
                    stack.callback(me.stop)
                    me.join_group_create(b"g")
            me.watch_join_group(b"g", print)

            def hold():
                with me.get_lock(b"l"):
                    pass

            calls = {
                "get_members": lambda: me.get_members(b"g").get(),
                "heartbeat": me.heartbeat,
                "run_watchers": me.run_watchers,
                "lock": hold,
            }
            for step, call in calls.items():
                with lab.timed(step, 100, system):
                    for _ in range(100):
                        call()
    table, lab.pids["write"] = lab.open("d"), lab.pids["unisono"]
    for step, writes in ("heartbeat", 1), ("lock", 2):
        with lab.timed(step, 100, "write"):
            for _ in range(100 * writes):
                table.set("k", 1)
