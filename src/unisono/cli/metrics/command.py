"""Entry point of `unisono metrics`."""

import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._daemon.http_server import Server
from unisono._daemon.scrape import MISSING_DEPENDENCY, PATH, serve_scrapes
from unisono._os.command import CommandParser
from unisono._os.linux.listen_socket import Listener
from unisono._os.linux.notify import Notifier
from unisono.cli.limits import METRICS_MEMBER_TIMEOUT_SECONDS
from unisono.cli.metrics.exporter import Exporter, reports_outage
from unisono.cli.target import Target, add_target

EXIT_NO_METRICS: Final = 1


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "metrics",
        "Export the metrics of the daemon, a member or both for Prometheus. Print them once, or "
        "serve them over HTTP until SIGTERM or Ctrl-C.",
        {
            0: "the metrics were printed, or the server was stopped",
            EXIT_NO_METRICS: "one of them did not respond (with --listen, unisono_up or "
            "unisono_store_up is 0 instead)",
        },
    )
    add_target(parser)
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
        _log(MISSING_DEPENDENCY)
        return EXIT_NO_METRICS
    if options.fenced and (options.url or options.namespace):
        parser().error("--fenced takes only --instance, not the location of a member")
    try:
        target = Target(options)
        if options.listen is None:
            return asyncio.run(_print_once(target, is_fenced=options.fenced))
        listener = Listener(options.listen)
    except UnisonoError as error:
        _log(str(error))
        return EXIT_NO_METRICS
    target.timeout = min(target.timeout, METRICS_MEMBER_TIMEOUT_SECONDS)
    try:
        asyncio.run(_serve(target, listener, is_fenced=options.fenced))
    finally:
        listener.close()
    return 0


async def _print_once(target: Target, *, is_fenced: bool) -> int:
    from unisono._daemon.exposition import expose

    async with aclosing(target), asyncio.TaskGroup() as tasks:
        exporter = Exporter(target, tasks, _log, is_fenced=is_fenced)
        measured = await exporter.get()
    sys.stdout.write(expose(measured)[0].decode())
    return EXIT_NO_METRICS if reports_outage(measured) else 0


async def _serve(target: Target, listener: Listener, *, is_fenced: bool) -> None:
    """Serve the metrics over HTTP until SIGTERM or SIGINT arrives."""
    # An upgrade may replace these modules before the first scrape would load them.
    import unisono.store.client.aio.connect
    import unisono.store.wire.tls  # noqa: F401  # only loads them
    from unisono._daemon.exposition import expose

    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    notifier = Notifier(os.environ)
    async with aclosing(target), asyncio.TaskGroup() as tasks:
        exporter = Exporter(target, tasks, _log, is_fenced=is_fenced)

        async def page(accept: str) -> tuple[bytes, str]:
            return expose(await exporter.get(), accept)

        server = Server(listener.socket, serve_scrapes(page), tasks)
        _log(f"serving {listener.display_address}{PATH}")
        notifier.ready(f"Serving {listener.display_address}{PATH}")
        await stop.wait()
        notifier.stopping()
        server.close()
        exporter.close()
