"""Entry point of `unisono metrics`."""

import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._linux.listen_socket import Listener
from unisono._linux.notify import Notifier
from unisono._runtime.cli_arguments import CommandParser, add_instance

STATUS_FAILED: Final = 1
_MISSING: Final = (
    f"the prometheus-client package is required: {sys.executable} -m pip install prometheus-client"
)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "metrics",
        "Export the daemon's metrics for Prometheus. Print them once, or serve them over HTTP "
        "until SIGTERM or Ctrl-C.",
        {
            0: "the metrics were printed, or the server was stopped",
            STATUS_FAILED: "the daemon did not respond (with --listen, unisono_up is 0 instead)",
        },
    )
    add_instance(parser)
    parser.add_argument(
        "--fenced",
        action="store_true",
        help="export the metrics of unisono-fenced instead of unisonod",
    )
    parser.add_argument(
        "--listen",
        metavar="ADDRESS",
        help="serve http://ADDRESS/metrics: unix:PATH, 127.0.0.1:PORT or [::1]:PORT",
    )
    return parser


def _tell(text: str) -> None:
    print(f"unisono metrics: {text}", file=sys.stderr, flush=True)


def run(arguments: Sequence[str]) -> int:
    """Print or serve the metrics and return the exit status."""
    given = parser().parse_args(arguments)
    try:
        import prometheus_client  # noqa: F401  this is the question: is it there?
    except ImportError:
        _tell(_MISSING)
        return STATUS_FAILED
    if given.listen is None:
        return asyncio.run(_print_once(given.instance, is_fenced=given.fenced))
    try:
        listener = Listener(given.listen)
    except UnisonoError as reason:
        _tell(str(reason))
        return STATUS_FAILED
    try:
        asyncio.run(_serve(given.instance, listener, is_fenced=given.fenced))
    finally:
        listener.close()
    return 0


async def _print_once(instance: Path | None, *, is_fenced: bool) -> int:
    from unisono._cli.metrics.status_cache import measure_daemon, measure_fenced
    from unisono._client.metrics.exposition import expose
    from unisono._client.metrics.metric_table import measure_silence

    status = 0
    try:
        measured = await (measure_fenced if is_fenced else measure_daemon)(instance)
    except UnisonoError as reason:
        _tell(str(reason))
        status, measured = STATUS_FAILED, measure_silence()
    sys.stdout.write(expose(measured)[0].decode())
    return status


async def _serve(instance: Path | None, listener: Listener, *, is_fenced: bool) -> None:
    """Serve the metrics over HTTP until SIGTERM or SIGINT arrives."""
    from unisono._cli.http_server import Server
    from unisono._cli.metrics.scrape import PATH, serve_scrapes
    from unisono._cli.metrics.status_cache import StatusCache, measure_fenced
    from unisono._client.metrics.exposition import expose

    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    manager = Notifier(os.environ)
    async with asyncio.TaskGroup() as tasks:
        asking = StatusCache(instance, tasks, _tell, measure_fenced if is_fenced else None)

        async def page(accept: str) -> tuple[bytes, str]:
            return expose(await asking.answer(), accept)

        server = Server(listener.socket, serve_scrapes(page), tasks)
        _tell(f"serving {listener.where}{PATH}")
        manager.ready(f"Serving {listener.where}{PATH}")
        await stop.wait()
        manager.stopping()
        server.close()
        asking.close()
