"""Blocking clients with many threads, forgotten nodes, a sub-interpreter, and signal handlers.

What should happen: nothing hangs, nothing comes twice, and no descriptor is left of what was
forgotten. A thread that waits is told when another one leaves the group or closes the node.

    python -m tests.system.hard.threads [CASE...]                                    two minutes, as root
"""

import asyncio
import gc
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import unisono
from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.reader_stops import wait_message
from unisono import blocking

SENDERS, EACH = 8, 500


def many(protocol: str) -> None:
    """Eight threads send and three read, all on one group object."""
    got: Counter[bytes] = Counter()
    errors: Counter[str] = Counter()
    lock = threading.Lock()

    def guard(action: Callable[[], None]) -> None:
        try:
            action()
        except (unisono.ClusterError, TimeoutError) as error:
            errors[repr(error)] += 1

    with blocking.connect(protocol=protocol) as node, node.group("threads") as group:

        def send(sender: int) -> None:
            for number in range(EACH):
                group.send(b"%d %d" % (sender, number))

        def read() -> None:
            while sum(got.values()) < SENDERS * EACH:
                event = group.next(5)
                if isinstance(event, unisono.Message):
                    with lock:
                        got[event.data] += 1

        actions = [lambda each=each: send(each) for each in range(SENDERS)] + [read] * 3
        threads = [threading.Thread(target=guard, args=(each,), daemon=True) for each in actions]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(30)
    twice, hang = (
        sum(count > 1 for count in got.values()),
        sum(map(threading.Thread.is_alive, threads)),
    )
    say(protocol, len(got), "of", SENDERS * EACH, "twice:", twice, "hang:", hang, dict(errors))


def waits(protocol: str) -> None:
    """A thread waits for an event while another one leaves or closes."""
    cases: dict[str, tuple[Callable[[Any, Any], object], Callable[[Any], object]]] = {
        "leave, next waits": (lambda _, group: group.leave(), lambda group: group.next()),
        "leave, a loop waits": (lambda _, group: group.leave(), list),
        "close the node, next waits": (lambda node, _: node.close(), lambda group: group.next()),
        "close the group, a loop waits": (lambda _, group: group.close(), list),
    }
    for name, (act, wait) in cases.items():
        node = blocking.connect(protocol=protocol)
        node.open()
        group = node.group("waits")
        group.join()
        group.next(5)
        ends: list[str] = []

        def run(group: blocking.Group = group, ends: list[str] = ends, wait: Any = wait) -> None:
            try:
                ends.append(f"returned {wait(group)}")
            except Exception as error:  # noqa: BLE001  # what it is told is what this is about
                ends.append(repr(error))

        waiter = threading.Thread(target=run, daemon=True)
        waiter.start()
        time.sleep(0.5)
        actor = threading.Thread(target=act, args=(node, group), daemon=True)
        actor.start()
        actor.join(8)
        waiter.join(8)
        say(protocol, f"{name}:", "ACTOR HANGS" if actor.is_alive() else "", ends or "WAITER HANGS")


class Alarm(Exception):
    """Raised by a signal handler, in the middle of anything."""


def signals(protocol: str) -> None:
    """A signal handler raises in the middle of calls."""

    def on_alarm(*_: object) -> None:
        raise Alarm

    signal.signal(signal.SIGALRM, on_alarm)
    seen: Counter[str] = Counter()
    node = blocking.connect(protocol=protocol)
    node.open()
    group = node.group("signals")
    group.join()
    last, end = -1, time.monotonic() + 6
    for number in range(1_000_000):
        if time.monotonic() > end:
            break
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.0007 + number % 13 * 0.0003)
            group.send(b"%d " % number + b"x" * 200_000)
            event = group.next(5)
            if isinstance(event, unisono.Message):
                place = int(event.data.split()[0])
                seen["out of order"] += place <= last
                seen["got"] += 1
                last = place
        except Alarm:
            seen["alarms"] += 1
        except unisono.ConnectionLost as error:
            signal.setitimer(signal.ITIMER_REAL, 0)
            seen[f"lost: {error}"[:80]] += 1
            group.close()
            group = node.group("signals")
            group.join()
            last = -1
        except TimeoutError:
            seen["NO EVENT in 5 s"] += 1
    signal.setitimer(signal.ITIMER_REAL, 0)
    say(protocol, dict(seen))


def forgotten(protocol: str) -> None:
    """Nodes that nobody has closed are collected."""

    def descriptors() -> int:
        return len(os.listdir("/proc/self/fd"))

    def forget() -> None:
        node = blocking.connect(protocol=protocol)
        node.open()
        node.group("forgotten").join()

    async def forget_asyncio() -> None:
        node = unisono.connect(protocol=protocol)
        await node.open()
        await node.group("forgotten").join()

    async def look() -> None:
        before = descriptors()
        await forget_asyncio()
        gc.collect()
        await asyncio.sleep(0.5)
        gc.collect()
        say(protocol, "asyncio: descriptors left:", descriptors() - before)
        async with unisono.connect() as node:
            say(protocol, "members left:", await node.members("forgotten"))

    before = descriptors()
    forget()
    gc.collect()
    say(protocol, "blocking: descriptors left:", descriptors() - before)
    asyncio.run(look())


def talk_to_itself(protocol: str) -> None:
    """What the sub-interpreter does."""
    with blocking.connect(protocol=protocol) as node, node.group("inner") as group:
        group.send(b"hello")
        say(protocol, "sub-interpreter got", wait_message(group, 5))


def subinterpreter(protocol: str) -> None:
    """The client works in an interpreter that is not the first."""
    import _xxsubinterpreters as interpreters  # Python 3.11 and 3.12

    inner = interpreters.create()
    call = f"from tests.system.hard.threads import talk_to_itself\ntalk_to_itself({protocol!r})"
    interpreters.run_string(inner, call)
    interpreters.destroy(inner)


CASES = (many, waits, signals, forgotten, subinterpreter)


def main() -> None:
    options = arguments(__doc__)
    names = [case.__name__ for case in CASES]
    options.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(names))
    only = options.parse_args().cases or names
    with Lab(2) as lab:
        lab.form()
        for case in CASES:
            for protocol in ("stream", "qb"):
                if case.__name__ in only:
                    say(f"== {case.__name__}: {case.__doc__}")
                    say(lab.client(1, case, protocol).result())
        say(lab.log(1))


if __name__ == "__main__":
    main()
