"""A program that forks with objects open, a lock held and calls in progress. It never closes."""

import os
import sys
import threading
from contextlib import suppress

from unisono import blocking
from unisono.blocking import Counter, Dict, LeaseLost


def append(name: str) -> None:
    put(f"{names.count():02}", name)


def fork(work) -> None:
    if (pid := os.fork()) == 0:
        work()
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0


def grandchild() -> None:
    append("grandchild")


def child() -> None:
    assert not held.is_held
    with suppress(LeaseLost):
        held.check()
        sys.exit("the child holds its parent's lock")
    held.release()
    assert not lock.acquire(wait=False)
    append("child")
    assert [*mirror.latest().values()][-1] == "child"
    fork(grandchild)


def keep_calling() -> None:
    while not stop.is_set():
        counts.append(visits.add())
        assert visits.get() >= counts[-1]


node = blocking.connect(sys.argv[1], lease=200, timeout=50)
names, visits = node.open("names", Dict), node.open("visits", Counter)
put = names.set  # a method that is looked up in the parent
mirror = names.mirror()
counts, stop = [], threading.Event()
lock = node.lock("report")
with lock as held:  # the children leave this block as they exit
    caller = threading.Thread(target=keep_calling, daemon=True)
    caller.start()
    for _ in range(2):
        fork(child)
    stop.set()
    caller.join()
    held.check()
assert counts == [*range(1, len(counts) + 1)]
append("parent")
print(*mirror.latest().values())
node.lock("kept until exit").acquire()
threading.Thread(target=node.barrier("never", 2).wait, daemon=True).start()
