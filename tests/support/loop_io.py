"""Runs a program and prints every disk access or name lookup by a thread that runs a ring.

Usage: `python -m tests.support.loop_io daemon ARGUMENT...` or `... embedded DIRECTORY ADDRESS...`.
It needs a fresh interpreter, in which imports that happen on first use are still to come.
"""

import asyncio
import grp
import logging
import os
import pwd
import sys
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

AUDITED = frozenset(
    [
        "import",
        "open",
        "os.chmod",
        "os.chown",
        "os.link",
        "os.listdir",
        "os.mkdir",
        "os.posix_spawn",
        "os.remove",
        "os.rename",
        "os.rmdir",
        "os.scandir",
        "os.symlink",
        "os.truncate",
        "socket.getaddrinfo",
        "socket.gethostbyaddr",
        "socket.gethostbyname",
        "socket.getnameinfo",
        "sqlite3.connect",
        "subprocess.Popen",
    ]
)
UNAUDITED = {
    os: ("stat", "lstat", "access", "readlink", "statvfs", "fsync", "fdatasync"),
    pwd: ("getpwnam", "getpwuid"),
    grp: ("getgrnam", "getgrgid"),
}
IN_MEMORY = ("/proc/", "/dev/shm/", "/sys/")
"""File systems without a disk. Names relative to a descriptor count only in `IN_MEMORY_MODULES`."""
IN_MEMORY_MODULES = ("engine/ipc/directory.py", "engine/ipc/shm_ring.py")
ring_threads: set[int] = set()


def report(operation: str, subject: object) -> None:
    thread = threading.get_ident()
    if thread not in ring_threads or str(subject).startswith(IN_MEMORY):
        return
    frames = [
        f"{frame.f_code.co_filename}:{line}"
        for frame, line in traceback.walk_stack(sys._getframe(1))
        if "/src/unisono/" in frame.f_code.co_filename
    ]
    is_in_memory = frames and any(name in frames[0] for name in IN_MEMORY_MODULES)
    if not is_in_memory or str(subject).startswith("/"):
        os.write(1, f"{operation} {subject} from {frames[:2]}\n".encode())


def reporting(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        report(name, arguments[0])
        return function(*arguments, **options)

    return call


def watch_between(owner: type, start: str, stop: str) -> None:
    """Watch a thread from the return of `owner.start` to the call of `owner.stop`."""
    begin, end = getattr(owner, start), getattr(owner, stop)

    def started(self: object) -> None:
        begin(self)
        ring_threads.add(threading.get_ident())

    def stopping(self: object, *arguments: object) -> None:
        ring_threads.discard(threading.get_ident())
        end(self, *arguments)

    setattr(owner, start, started)
    setattr(owner, stop, stopping)
    for module, names in UNAUDITED.items():
        for name in names:
            setattr(module, name, reporting(name, getattr(module, name)))
    sys.addaudithook(lambda event, args: report(event, args[0]) if event in AUDITED else None)


def run_daemon(arguments: list[str]) -> int:
    from unisono.engine.daemon import main, node

    watch_between(node.Node, "start", "close")
    return main.main(arguments)


class SlowHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        report("log", record.msg)


async def use_embedded(directory: Path, me: str, peers: list[str]) -> None:
    import unisono

    options = {"peers": peers, "listen": me, "key_file": directory / "key"}
    async with unisono.embedded("io", data_dir=directory / me, **options) as node:
        await node.ready()
        await node.admin.end_lock_delay()
        items = await node.open("items", unisono.Dict)
        tally = await node.open("tally", unisono.Counter)
        async with node.lock("lock"):
            await items.set(me, 1)
        await tally.add()
        await items.mirror()
        jobs = await node.open("jobs", unisono.Queue)
        await jobs.put(me)
        async with jobs.reserve():
            pass
        async with node.group("group") as group:
            await group.send(b"message")
        await node.admin.status()
        await node.admin.metrics()
        await node.admin.store_status()
        await node.admin.backup(directory / f"{me}.backup")
        await node.barrier("done", len(peers)).wait()


def run_embedded(arguments: list[str]) -> int:
    from concurrent.futures import ThreadPoolExecutor

    from unisono.store.embedded.member import RingMember

    logging.basicConfig(level=logging.DEBUG, handlers=[SlowHandler()])
    logging.getLogger("asyncio").setLevel(logging.WARNING)
    watch_between(RingMember, "start", "close")
    directory, *peers = arguments
    with ThreadPoolExecutor(len(peers)) as pool:
        list(pool.map(lambda me: asyncio.run(use_embedded(Path(directory), me, peers)), peers))
    return 0


if __name__ == "__main__":
    sys.exit({"daemon": run_daemon, "embedded": run_embedded}[sys.argv[1]](sys.argv[2:]))
