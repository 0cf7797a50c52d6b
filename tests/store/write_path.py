"""Lists the modules of the store in which one `Dict.set` runs code.

    python -m tests.store.write_path [--functions]

A client writes through one of three durable members on a simulated cluster, so the result does not
depend on the machine. A function is on the path if it runs at least once per write on average,
which leaves out the timers.
"""

import asyncio
import sys
import tempfile
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Final

import unisono
from tests.support.tracing import collector_paused
from unisono.replication.driver import core_factory
from unisono.replication.protocol.replica import ReplicaCore
from unisono.testing import Cluster, Process

PACKAGES: Final = ("unisono.store.", "unisono.replication.")
PEERS: Final = [f"10.0.0.{node}:7001" for node in (1, 2, 3)]
WRITES: Final = 20


@collector_paused()
def trace_write(directory: Path) -> dict[str, list[str]]:
    """Return the functions on the path by module, in the order in which they first ran."""
    cluster = Cluster(len(PEERS), seed=1, daemons=False)
    calls: Counter[tuple[str, str]] = Counter()

    def record(frame: FrameType, event: str, _argument: object) -> None:
        module, function = frame.f_globals.get("__name__", ""), frame.f_code.co_qualname
        if event == "call" and module.startswith(PACKAGES) and not function.endswith(">"):
            calls[module.removeprefix("unisono."), function] += 1

    async def serve(process: Process) -> None:
        core_factory.set(ReplicaCore)  # production checks no invariants
        own = directory / str(process.node)
        async with unisono.embedded(
            "path",
            listen=PEERS[process.node - 1],
            peers=PEERS,
            key=bytes(range(256)),
            data_dir=own,
            serve=[f"unix:{own}.sock"],
        ):
            await asyncio.Event().wait()

    async def write(process: Process) -> None:
        await asyncio.sleep(1)
        async with unisono.connect(f"unix:{directory / str(process.node)}.sock") as client:
            items = await client.open("items", unisono.Dict)
            await items.set("key", "first")
            await asyncio.sleep(1)
            sys.setprofile(record)
            try:
                for number in range(WRITES):
                    await items.set("key", f"value {number}")
            finally:
                sys.setprofile(None)

    async def main() -> None:
        for node in cluster.nodes:
            cluster.spawn(node, serve)
        await cluster.spawn(1, write).wait()

    cluster.run(main())
    path: dict[str, list[str]] = {}
    for (module, function), count in calls.items():
        if count >= WRITES:
            path.setdefault(module, []).append(function)
    return path


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        modules = trace_write(Path(temporary))
    for name, functions in sorted(modules.items()):
        print(name, *(functions if "--functions" in sys.argv else ()))
    print(len(modules), "modules")
