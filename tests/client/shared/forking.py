"""A program that forks with objects open, a lock held and calls in progress. It never closes."""

import os
import sys
import threading

from unisono import ConnectionLost, blocking
from unisono.replicated import Counter, Replicated, command


class Names(Replicated):
    def __init__(self) -> None:
        self.names: list[str] = []

    @command
    def append(self, name: str) -> None:
        self.names.append(name)


def fork(work) -> None:
    if (pid := os.fork()) == 0:
        work()
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0


def grandchild() -> None:
    names.append("grandchild")


def child() -> None:
    assert not (lock.is_held or lock.token)
    lock.release()
    assert not lock.acquire(wait=False)
    try:
        next(election)
    except ConnectionLost:
        append("child")  # a method that was looked up in the parent
    assert names.names[-1] == "child"
    fork(grandchild)


def keep_calling() -> None:
    while not stop.is_set():
        counts.append(visits.add())
        assert visits.value >= counts[-1]


node = blocking.client(sys.argv[1])
names, visits = node.replicated("names", Names), node.replicated("visits", Counter)
append, election = names.append, node.leader("scheduler")
counts, stop = [], threading.Event()
assert next(election).is_me
with node.lock("report") as lock:  # the children leave this block as they exit
    caller = threading.Thread(target=keep_calling, daemon=True)
    caller.start()
    for _ in range(2):
        fork(child)
    stop.set()
    caller.join()
    lock.check()
assert counts == [*range(1, len(counts) + 1)]
names.append("parent")
print(*names.names)
node.lock("kept until exit", lease=200).acquire()
threading.Thread(target=node.barrier("never", 2).wait, daemon=True).start()
