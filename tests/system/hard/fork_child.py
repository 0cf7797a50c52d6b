"""fork() in a client that holds a connection, as multiprocessing, daemons and helpers do it.

What should happen: the group sees a parent leave when it dies, whatever its child does; a child can
neither send in its parent's name nor end the parent's connection.

    python -m tests.system.hard.fork_child                                             a minute, as root
"""

import asyncio
import os
import sys
import time
from signal import SIGKILL

import unisono
from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.reader_stops import join, wait_message
from unisono import blocking


def tell(seconds: float) -> None:
    """A client on another host: tells what happens in the group."""
    group = join("forks")
    say("ready")
    begin = time.monotonic()
    while (left := begin + seconds - time.monotonic()) > 0:
        try:
            event = group.next(left)
        except TimeoutError:
            return
        match event:
            case unisono.View(members=members, left=gone):
                reasons = [(member.pid, reason.name) for member, reason in gone.items()]
                text = f"{len(members)} members, left: {reasons}"
            case unisono.Message(sender=sender, data=data):
                text = f"{data!r} from {sender.pid}"
            case _:
                text = repr(event)
        say(f"   {time.monotonic() - begin:5.1f} s  {text}")


def killed() -> None:
    """The parent is killed, its child lives on."""
    group = join("forks")
    if os.fork() == 0:
        time.sleep(20)
        os._exit(0)
    time.sleep(1)
    del group
    os.kill(os.getpid(), SIGKILL)


def both_send() -> None:
    """Parent and child send."""
    group = join("forks")
    child = os.fork()
    who = "parent" if child else "child"
    try:
        for number in range(3):
            group.send(f"{who} {number}".encode())
            time.sleep(0.1)
    except Exception as error:  # noqa: BLE001  # whatever it is told is what this run is about
        say(who, repr(error))
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    group.send(b"parent, after its child")
    time.sleep(0.5)


def child_exits() -> None:
    """The child leaves the with blocks."""
    with blocking.connect() as node, node.group("forks") as group:
        child = os.fork()
        if child == 0:
            sys.exit()
        os.waitpid(child, 0)
        time.sleep(0.5)
        group.send(b"parent, after its child")
        say("parent got", wait_message(group, 5))


def child_exits_asyncio() -> None:
    """The same under asyncio."""
    asyncio.run(_child_exits_asyncio())


async def _child_exits_asyncio() -> None:
    async with unisono.connect() as node, node.group("forks") as group:
        if os.fork() == 0:
            sys.exit()
        await asyncio.sleep(1)
        await group.send(b"parent, after its child")
        while not isinstance(event := await group.next(5), unisono.Message):
            pass
        say("parent got", event.data)


CASES = ((killed, 26), (both_send, 5), (child_exits, 6), (child_exits_asyncio, 8))


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab(2) as lab:
        lab.form()
        for case, seconds in CASES:
            watcher = lab.client(2, tell, seconds).wait_ready()
            client = lab.client(1, case)
            say(f"== {case.__name__}: {case.__doc__}\n{watcher.result()}")
            client.kill()
            say("client:", client.result())
        say(lab.log(1))


if __name__ == "__main__":
    main()
