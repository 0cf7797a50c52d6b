"""`unisono metrics`: export metrics in the Prometheus or OpenMetrics text format.

The `Exporter` is an ordinary client in a separate process. It sends its status queries through a
`StatusCache`, which limits their rate, so scrapes cannot overload a daemon or a member.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, closing
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UnisonoError
from unisono._daemon.http_server import Server
from unisono._daemon.metrics import Measured
from unisono._daemon.scrape import MISSING_DEPENDENCY, PATH, serve_scrapes
from unisono._os.command import EXIT_FAILED, CommandParser, printable, report_error
from unisono._os.linux.listen_socket import Listener
from unisono._os.linux.notify import Notifier
from unisono.cli.host_services import FENCING, find_services
from unisono.cli.target import Target, add_target, report_absence
from unisono.engine.client.aio import node as aio
from unisono.engine.client.daemon_status import read_status
from unisono.engine.metrics import UP
from unisono.fencing.paths import fenced_endpoint
from unisono.store.commands.client_command import check_url
from unisono.store.metrics import (
    STORE_FAMILIES,
    STORE_UP,
    measure_down,
    measure_status,
    measure_store,
)

QUERY_INTERVAL_SECONDS: Final = 0.1
"""Minimum interval between status queries. Scrapes within it share the previous result."""
DAEMON_TIMEOUT_SECONDS: Final = 2
"""Time after which an unresponsive daemon is reported as down."""
MEMBER_TIMEOUT_SECONDS: Final = 4.7
"""Time limit for a member, which may first wait 2 s for a commit and 2 s for a lagging peer."""
Measure: TypeAlias = Callable[[], Awaitable[list[Measured]]]
"""A function that fetches the metrics of a daemon or a member."""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "metrics",
        "Export the metrics of the daemon, a member or both for Prometheus. Print them once, or "
        "serve them over HTTP until SIGTERM or Ctrl-C.",
        {
            0: "the metrics were printed, or the server was stopped",
            EXIT_FAILED: "the daemon or the member did not respond (with --listen, unisono_up or "
            "unisono_store_up is 0 instead)",
        },
    )
    add_target(parser)
    parser.add_argument(
        "--fenced",
        action="store_true",
        help="export the metrics of unisono-fenced instead of unisonod, as on a host that runs "
        "neither unisonod nor a member",
    )
    parser.add_argument(
        "--listen",
        metavar="ADDRESS",
        help="serve http://ADDRESS/metrics: unix:PATH, 127.0.0.1:PORT or [::1]:PORT",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Print or serve the metrics and return the exit status."""
    options = parser().parse_args(arguments)
    check_url("metrics", options)
    try:
        import prometheus_client  # noqa: F401  this is the question: is it there?
    except ImportError:
        return report_error("metrics", MISSING_DEPENDENCY)
    if options.fenced and (options.url or options.namespace):
        parser().error("--fenced takes only --instance, not the location of a member")
    try:
        target = Target(options)
        listener = None if options.listen is None else Listener(options.listen)
        options.fenced |= not target.needs_ring() and FENCING in find_services(target.instance)
        if not options.fenced:
            report_absence("metrics", target.url)
        if listener is None:
            return asyncio.run(_print_once(target, is_fenced=options.fenced))
    except UnisonoError as error:
        return report_error("metrics", error)
    target.timeout = min(target.timeout, MEMBER_TIMEOUT_SECONDS)
    with closing(listener):
        asyncio.run(_serve(target, listener, is_fenced=options.fenced))
    return 0


def _log(text: str) -> None:
    print(f"unisono metrics: {text}", file=sys.stderr, flush=True)


async def _print_once(target: Target, *, is_fenced: bool) -> int:
    from unisono._daemon.exposition import expose

    async with aclosing(target), asyncio.TaskGroup() as tasks:
        exporter = Exporter(target, tasks, is_fenced=is_fenced)
        measured = await exporter.get()
    sys.stdout.write(expose(measured)[0].decode())
    return EXIT_FAILED if reports_outage(measured) else 0


def reports_outage(measured: Sequence[Measured]) -> bool:
    """Return True if the metrics say that the daemon or the member did not respond."""
    return any(family in (UP, STORE_UP) and not samples[0].value for family, samples in measured)


async def _serve(target: Target, listener: Listener, *, is_fenced: bool) -> None:
    """Serve the metrics over HTTP until SIGTERM or SIGINT arrives."""
    # An upgrade may replace these modules before the first scrape would load them.
    import unisono.store.client.aio.connect
    import unisono.store.wire.tls  # noqa: F401  # only loads them
    from unisono._daemon.exposition import PageCache

    pages = PageCache()
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    notifier = Notifier(os.environ)
    async with aclosing(target), asyncio.TaskGroup() as tasks:
        exporter = Exporter(target, tasks, is_fenced=is_fenced)

        async def page(accept: str) -> tuple[bytes, str]:
            return pages.expose(await exporter.get(), accept)

        server = Server(listener.socket, serve_scrapes(page), tasks)
        _log(f"serving {listener.display_address}{PATH}")
        notifier.ready(f"Serving {listener.display_address}{PATH}")
        await stop.wait()
        notifier.stopping()
        server.close()
        exporter.close()


class Exporter:
    """The combined metrics of a daemon and a member, each of which can fail by itself."""

    def __init__(self, target: Target, tasks: asyncio.TaskGroup, *, is_fenced: bool) -> None:
        self._target = target
        self._is_fenced = is_fenced
        measure = partial(measure_fenced, target.instance) if is_fenced else self._measure_daemon
        self._daemon = StatusCache(tasks, _log, measure)
        self._member = StatusCache(tasks, _log, self._measure_member)
        self._is_member_down = False

    async def get(self) -> list[Measured]:
        """Return recent metrics."""
        if self._is_fenced:
            return await self._daemon.get()
        if not self._target.has_daemon():
            return await self._member.get()
        daemon, member = await asyncio.gather(self._daemon.get(), self._member.get())
        return [*daemon, *(each for each in member if each.family in STORE_FAMILIES)]

    async def _measure_daemon(self) -> list[Measured]:
        try:
            return await measure_daemon(self._target.instance)
        except ConnectionLost as error:
            raise ConnectionLost(self._target.explain(error)) from error

    async def _measure_member(self) -> list[Measured]:
        if (reading := await self._target.read(diagnosis=False)) is None:
            return []
        if self._is_member_down != bool(reading.error):
            self._is_member_down = bool(reading.error)
            _log(printable(reading.error) or "the member is responding again")
        if self._target.is_optional(reading):
            return []
        ring = measure_status(reading.ring or {}) if reading.has_answer else measure_down()
        return [*ring, *measure_store(reading.store, reading.outage)]

    def close(self) -> None:
        """Cancel the queries in flight."""
        self._daemon.close()
        self._member.close()


class StatusCache:
    """The most recent metrics of one daemon or member. Queries run in the caller's task group.

    At most one query is in flight, and its result is reused for a short time. An outage is logged
    once when it starts and once when it ends.
    """

    __slots__ = ("_is_down", "_log", "_loop", "_measure", "_query", "_tasks", "_updated_at")

    def __init__(
        self, tasks: asyncio.TaskGroup, log: Callable[[str], None], measure: Measure
    ) -> None:
        """Create an empty cache.

        Args:
            tasks: The task group in which to run queries.
            log: Called with a message when the daemon stops or resumes responding.
            measure: The function that fetches the metrics.
        """
        self._measure = measure
        self._tasks = tasks
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._query: asyncio.Task[list[Measured]] | None = None
        self._updated_at = 0.0
        self._is_down = False

    async def get(self) -> list[Measured]:
        """Return recent metrics, or only `unisono_up 0` if the daemon does not respond."""
        query = self._query
        if query is None or (query.done() and self._is_expired()):
            query = self._query = self._tasks.create_task(self._refresh())
        # Cancelling one caller must not cancel the query that other callers are waiting for.
        return await asyncio.shield(query)

    def close(self) -> None:
        """Cancel the query in flight, if there is one."""
        if self._query is not None:
            self._query.cancel()

    def _is_expired(self) -> bool:
        return self._loop.time() - self._updated_at >= QUERY_INTERVAL_SECONDS

    async def _refresh(self) -> list[Measured]:
        try:
            measured = await self._measure()
        except (UnisonoError, OSError) as error:  # OSError: out of file descriptors
            if not self._is_down:
                self._log(f"cannot query the daemon: {error}")
            self._is_down = True
            return measure_down()
        else:
            if self._is_down:
                self._log("the daemon is responding again")
            self._is_down = False
            return measured
        finally:
            self._updated_at = self._loop.time()


async def measure_daemon(instance: Path | None) -> list[Measured]:
    """Fetch the metrics of unisonod. Raises UnisonoError if it is unreachable or times out."""
    seconds = DAEMON_TIMEOUT_SECONDS
    try:
        async with (
            asyncio.timeout(seconds),
            aio.connect(instance, protocol="stream", timeout=seconds) as node,
        ):
            status = await node.status()
    except TimeoutError:
        raise ClusterError(CsError.TIMEOUT) from None
    return measure_status(status)


async def measure_fenced(instance: Path | None) -> list[Measured]:
    """Fetch the metrics of unisono-fenced, which sends its status to every client that connects."""
    endpoint = fenced_endpoint(instance)
    return measure_status(await asyncio.to_thread(read_status, endpoint, DAEMON_TIMEOUT_SECONDS))
