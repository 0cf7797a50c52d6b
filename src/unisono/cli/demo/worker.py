"""The demo's worker process: an embedded node with one replica and one writer.

The worker reads the commands `write`, `finish` and `compare` from standard input, and prints its
`Report` to standard output as one line of JSON at regular intervals.
"""

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import unisono
from unisono.cli.demo.store import Item, Report, Store, digest_items, encode_item, read_items
from unisono.store.embedded.peer_table import node_id_of, parse_peers

GROUP: Final = "unisono-demo"
REPORT_INTERVAL_SECONDS: Final = 0.05
BATCH_ITEMS: Final = 64
"""Number of items per commit. Many concurrent commits give the best throughput."""


async def run(node_id: int, key_file: str, source: Path | None, peers: list[str]) -> None:
    """Execute commands until standard input is closed or SIGTERM arrives."""
    main_task = asyncio.current_task()
    assert main_task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, main_task.cancel)
    items = read_items(source)[node_id - 1 :: len(peers)]
    numbers: dict[int, int] = {node_id_of(peer): n for n, peer in enumerate(parse_peers(peers), 1)}
    store, finish = Store(numbers), asyncio.Event()
    async with (
        unisono.embedded("demo", listen=peers[node_id - 1], peers=peers, key_file=key_file) as node,
        unisono.replication.replicate(node, GROUP, store, watch=store.on_event) as replica,
        asyncio.TaskGroup() as tasks,
    ):
        running = [tasks.create_task(_print_reports(store, replica))]
        async for command in _read_commands():
            match command:
                case "write":
                    running.append(tasks.create_task(_write(replica, items, store.report, finish)))
                case "finish":
                    finish.set()
                case "compare":
                    store.report.digest = digest_items(store.entries.items())
        for task in running:
            task.cancel()


async def _write(
    replica: unisono.replication.Replica,
    items: Sequence[Item],
    report: Report,
    finish: asyncio.Event,
) -> None:
    """Write all items repeatedly until `finish` is set, always completing the current pass."""

    async def commit(batch: Sequence[bytes]) -> None:
        await replica.commit(*batch)
        report.committed += len(batch)
        report.committed_bytes += sum(map(len, batch))

    operations = [encode_item(item) for item in items]
    starts = range(0, len(operations), BATCH_ITEMS)
    batches = [operations[start : start + BATCH_ITEMS] for start in starts]
    while batches:
        await asyncio.gather(*map(commit, batches))
        if finish.is_set():
            break
    report.has_finished = True


async def _read_commands() -> AsyncIterator[str]:
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async for line in reader:
        yield line.decode().strip()


async def _print_reports(store: Store, replica: unisono.replication.Replica) -> None:
    report = store.report
    while True:
        report.is_synced, report.keys = replica.is_synced, len(store.entries)
        report.applied, report.order = replica.index, replica.digest
        print(json.dumps(asdict(report)), flush=True)
        await asyncio.sleep(REPORT_INTERVAL_SECONDS)


def main(node_id: str, key_file: str, source: str, *peers: str) -> None:
    """Run a worker with the arguments that `WorkerProcess` passes on the command line."""
    with suppress(asyncio.CancelledError):
        asyncio.run(run(int(node_id), key_file, Path(source) if source else None, list(peers)))


if __name__ == "__main__":
    main(*sys.argv[1:])
