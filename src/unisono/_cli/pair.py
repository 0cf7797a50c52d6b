"""`unisono admin pair`: tell the replicas on one of two nodes that the other has been fenced."""

import asyncio
import logging
import shlex
from argparse import Namespace
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from shutil import which
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.ids import SECOND
from unisono._base.wire.ipc import quorum
from unisono._cli.store.terminal import confirm
from unisono._client.pair_setup import (
    LOG,
    SOURCE_CHECK_SECONDS,
    SOURCE_CHECKED,
    FencingQuery,
    FencingRecord,
    read_pair_settings,
)
from unisono._client.quorum_watch import QuorumWatch
from unisono._client.url import find_instance
from unisono._linux.fencing_sources import Source, make_sources, read_fence_agents
from unisono._os.wall_clock import wall_time
from unisono._runtime.cli_arguments import CommandParser, add_instance, report_error
from unisono.replicated._log.protocol.configuration import Authority

POLL_SECONDS: Final = 2.0
RECHECK_SECONDS: Final = 10.0
"""The interval between queries while a fence agent reports that the power is off."""
QUERY_SECONDS_MAX: Final = 10.0
_NOT_BY_FENCING: Final = {
    Authority.NONE: "this is not a ring of two nodes with quorum.two_node",
    Authority.DEVICE: "the quorum device decides which node continues, and may have chosen the "
    "other before it failed. If its data is lost, use `unisono admin force-new-cluster`",
}


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "admin pair",
        "Tell the AIS daemon and the members on this node that the other node of a two_node ring "
        "has lost power, so that they can continue alone. A replica that may be stale still "
        "refuses to serve. This command needs root, and never fences a node itself.",
        {0: "the fencing was recorded, or there is no source to watch", 1: "nothing was recorded"},
    )
    parser.add_argument(
        "action",
        choices=("confirm", "watch"),
        help="confirm: state that the other node is off now; watch: keep passing on what "
        "Pacemaker, a fence agent or a command reports",
    )
    parser.add_argument("--yes", action="store_true", help="confirm without asking")
    parser.add_argument(
        "--agents-file",
        metavar="FILE",
        help="watch the power status through the fence agents in this private file",
    )
    parser.add_argument(
        "--command",
        help="watch a command that gets a node's name and ID, and prints when it was last fenced",
    )
    add_instance(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the action and return the exit status."""
    options = parser().parse_args(arguments)
    is_watching = options.action == "watch"
    if options.yes if is_watching else (options.command or options.agents_file):
        parser().error("--yes applies only to confirm, --command and --agents-file only to watch")
    instance = find_instance(options.instance)
    try:
        if not is_watching:
            _confirm(instance, is_confirmed=options.yes)
        elif sources := _create_sources(options):
            logging.basicConfig(level=logging.INFO, format="%(message)s")
            asyncio.run(_Watcher(instance).run(sources))
        else:
            print("Nothing to watch: Pacemaker is not installed, and no other source is given.")
    except PermissionError as error:
        return report_error("admin pair", f"{error}: run this command as root")
    except (UnisonoError, OSError) as error:
        return report_error("admin pair", str(error), as_json=False)
    return 0


def _confirm(instance: Path | None, *, is_confirmed: bool) -> None:
    began = wall_time() / SECOND  # the peer may return while the prompt is open
    settings = read_pair_settings(instance)
    peer = settings.peer_name or "the other node"
    if problem := _NOT_BY_FENCING.get(settings.authority):
        raise UsageError(problem)
    if not _is_alone(asyncio.run(_read_ring(instance))):
        raise UsageError(f"{peer} is still on the ring")
    confirm(
        f"This states that the power of {peer} is off. If it is only unreachable and is told the "
        "same about this node, both will accept writes.",
        is_confirmed=is_confirmed,
    )
    FencingRecord(instance).write(began)
    print(f"{peer} is confirmed as off. Replicas that were in sync with it continue alone.")


def _is_alone(ring: quorum.Notification | None) -> bool:
    return ring is not None and len(ring.nodes) == 1


async def _read_ring(instance: Path | None) -> quorum.Notification | None:
    changed = asyncio.Event()
    watch = QuorumWatch(None if instance is None else str(instance), changed.set)
    task = asyncio.create_task(watch.run())
    with suppress(TimeoutError):
        await asyncio.wait_for(changed.wait(), QUERY_SECONDS_MAX)
    task.cancel()
    if watch.latest is None:
        raise UsageError("the daemon has not reported its ring: try again")
    return watch.latest


def _create_sources(options: Namespace) -> list[Source]:
    if options.agents_file:
        read_fence_agents(Path(options.agents_file))
    if options.command is not None:
        try:
            program, *_ = shlex.split(options.command)
        except ValueError:
            raise UsageError(f"--command: invalid command line {options.command!r}") from None
        if which(program) is None:
            raise UsageError(f"--command: {program} is not installed or not in PATH")
    return make_sources(
        pacemaker=True,
        is_system_ring=find_instance(options.instance) is None,
        command=options.command or "",
        agents_file=options.agents_file or "",
        needs_power_off=True,
    )


class _Watcher:
    """Copies the time of the peer's last fencing to the record while the peer is absent."""

    def __init__(self, instance: Path | None) -> None:
        self._instance = instance
        self._quorum = QuorumWatch(None if instance is None else str(instance))
        self._record = FencingRecord(instance)
        self._recorded = FencingQuery(self._record)
        self._logged: quorum.Notification | None = None

    async def run(self, sources: Sequence[Source]) -> None:
        LOG.info("Watching %s", ", ".join(each.name for each in sources))
        await asyncio.gather(self._quorum.run(), self._check(sources), *map(self._watch, sources))

    async def _check(self, sources: Sequence[Source]) -> None:
        """Keep recording that a source answers, so that a broken one is noticed in time."""
        queries, record = (
            [*map(FencingQuery, sources)],
            FencingRecord(self._instance, SOURCE_CHECKED),
        )
        while True:
            seconds = RECHECK_SECONDS
            with suppress(UnisonoError):  # the daemon is restarting
                settings = await asyncio.to_thread(read_pair_settings, self._instance)
                seconds = SOURCE_CHECK_SECONDS
                if settings.authority is Authority.FENCING:
                    await asyncio.gather(*(each.find_last(settings) for each in queries))
                    works = not all(each.has_failed for each in queries)
                    await asyncio.to_thread(record.write, wall_time() / SECOND if works else 0)
            await asyncio.sleep(seconds)

    async def _watch(self, source: Source) -> None:
        query = FencingQuery(source)
        while True:
            seconds = POLL_SECONDS
            if _is_alone(self._quorum.latest):
                with suppress(UnisonoError):  # the daemon is restarting
                    seconds = await self._copy(query, source.name)
            await asyncio.sleep(seconds)

    async def _copy(self, query: FencingQuery, name: str) -> float:
        """Query a source once, and return the time until the next query."""
        settings = await asyncio.to_thread(read_pair_settings, self._instance)
        if settings.authority is not Authority.FENCING:
            return RECHECK_SECONDS
        began = wall_time() / SECOND
        fenced_at = await query.find_last(settings)
        if fenced_at > await self._recorded.find_last(settings):
            await asyncio.to_thread(self._record.write, fenced_at)
            if fenced_at < began or self._logged is not self._quorum.latest:
                age = max(began - fenced_at, 0)
                LOG.info("According to %s, %s was off %.0f s ago", name, settings.peer_name, age)
            self._logged = self._quorum.latest
        return RECHECK_SECONDS if fenced_at >= began else POLL_SECONDS
