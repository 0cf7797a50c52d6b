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

EXIT_NO_METRICS: Final = 1
_MISSING_DEPENDENCY: Final = (
    f"the prometheus-client package is required: {sys.executable} -m pip install prometheus-client"
    " or, with the Debian package, apt install python3-prometheus-client"
)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "metrics",
        "Export the daemon's metrics for Prometheus. Print them once, or serve them over HTTP "
        "until SIGTERM or Ctrl-C.",
        {
            0: "the metrics were printed, or the server was stopped",
            EXIT_NO_METRICS: "the daemon did not respond (with --listen, unisono_up is 0 instead)",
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


def _log(text: str) -> None:
    print(f"unisono metrics: {text}", file=sys.stderr, flush=True)


def run(arguments: Sequence[str]) -> int:
    """Print or serve the metrics and return the exit status."""
    options = parser().parse_args(arguments)
    try:
        import prometheus_client  # noqa: F401  this is the question: is it there?
    except ImportError:
        _log(_MISSING_DEPENDENCY)
        return EXIT_NO_METRICS
    if options.listen is None:
        return asyncio.run(_print_once(options.instance, is_fenced=options.fenced))
    try:
        listener = Listener(options.listen)
    except UnisonoError as error:
        _log(str(error))
        return EXIT_NO_METRICS
    try:
        asyncio.run(_serve(options.instance, listener, is_fenced=options.fenced))
    finally:
        listener.close()
    return 0


async def _print_once(instance: Path | None, *, is_fenced: bool) -> int:
    from unisono._cli.metrics.status_cache import measure_daemon, measure_fenced
    from unisono._client.metrics.exposition import expose
    from unisono._client.metrics.metric_table import measure_down

    status = 0
    try:
        measured = await (measure_fenced if is_fenced else measure_daemon)(instance)
    except UnisonoError as error:
        _log(str(error))
        status, measured = EXIT_NO_METRICS, measure_down()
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
    notifier = Notifier(os.environ)
    async with asyncio.TaskGroup() as tasks:
        cache = StatusCache(instance, tasks, _log, measure_fenced if is_fenced else None)

        async def page(accept: str) -> tuple[bytes, str]:
            return expose(await cache.get(), accept)

        server = Server(listener.socket, serve_scrapes(page), tasks)
        _log(f"serving {listener.display_address}{PATH}")
        notifier.ready(f"Serving {listener.display_address}{PATH}")
        await stop.wait()
        notifier.stopping()
        server.close()
        cache.close()
