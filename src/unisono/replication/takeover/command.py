"""`unisono admin pair`: tell the replicas on one of two nodes that the other has been fenced."""

import asyncio
import logging
import shlex
from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from pathlib import Path
from shutil import which
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._os.command import CommandParser, add_instance, report_error
from unisono.engine.client.instance import find_instance
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.replication.protocol.configuration import Authority
from unisono.replication.takeover.evidence import NEVER
from unisono.replication.takeover.pair import (
    LOG,
    WATCHED,
    FencingReport,
    PairSettings,
    ReportFile,
    read_pair_settings,
)
from unisono.replication.takeover.sources import (
    FENCE_AGENTS_FILE,
    Source,
    SourceWatch,
    WatchedHost,
    find_agents_file,
    loop_time,
    make_sources,
    read_fence_agents,
)

REPORT_SECONDS: Final = 2.0
"""The interval at which the report is written, which shows that this process is running."""
SETTINGS_SECONDS: Final = 10.0


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "admin pair",
        "Tell the AIS daemon and the members on this node when the other node of a two_node ring "
        "has lost power, so that they can continue alone. The sources are Pacemaker and the fence "
        f"agents in {FENCE_AGENTS_FILE}. This command needs root, and never fences a node itself.",
        {
            0: "there is no source to watch",
            1: "a source is invalid, or the report cannot be written",
        },
    )
    parser.add_argument(
        "action", choices=("watch",), help="keep passing on what the sources report"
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
    instance = find_instance(options.instance)
    try:
        if sources := _create_sources(instance, options.command):
            logging.basicConfig(level=logging.INFO, format="%(message)s")
            asyncio.run(_Watcher(instance, sources).run())
        else:
            print("Nothing to watch: Pacemaker is not installed, and no other source is given.")
    except PermissionError as error:
        return report_error("admin pair", f"{error}: run this command as root")
    except (UnisonoError, OSError) as error:
        return report_error("admin pair", str(error), as_json=False)
    return 0


def _create_sources(instance: Path | None, command: str | None) -> list[Source]:
    if path := find_agents_file(instance):
        read_fence_agents(path)
    if command is not None:
        try:
            program, *_ = shlex.split(command)
        except ValueError:
            raise UsageError(f"--command: invalid command line {command!r}") from None
        if which(program) is None:
            raise UsageError(f"--command: {program} is not installed or not in PATH")
    return make_sources(instance, command or "")


class _Watcher:
    """Publishes what the sources show about the peer. Each replica decides whether that counts."""

    def __init__(self, instance: Path | None, sources: Sequence[Source]) -> None:
        self._instance = instance
        self._quorum = QuorumWatch(instance, self._on_ring)
        self._settings = PairSettings()
        self._file = ReportFile(instance, WATCHED)
        self._report = FencingReport()
        with suppress(OSError):  # with its ledgers, a fencing during a restart still counts
            self._report.ledgers = self._file.read().ledgers
        self._watch = SourceWatch(sources, self._report.ledgers, LOG.warning)
        self._has_news = asyncio.Event()

    async def run(self) -> None:
        LOG.info("Watching %s", ", ".join(each.name for each in self._watch.sources))
        reading = self._watch.run(self._list_hosts, self._on_reading)
        await asyncio.gather(self._quorum.run(), self._follow_settings(), self._publish(), reading)

    def _on_ring(self) -> None:
        if (ring := self._quorum.latest) and ring.ring_seq != self._report.ring:
            self._report.ring, self._report.ring_since = ring.ring_seq, loop_time()

    async def _follow_settings(self) -> None:
        while True:
            seconds = REPORT_SECONDS
            with suppress(UnisonoError):  # the daemon is restarting
                self._settings = await asyncio.to_thread(read_pair_settings, self._instance)
                seconds = SETTINGS_SECONDS
            await asyncio.sleep(seconds)

    def _list_hosts(self) -> list[WatchedHost]:
        peer, ring, since = self._settings.peer, self._quorum.latest, self._report.ring_since
        if self._settings.authority is not Authority.FENCING:
            return []
        ledgers = self._report.ledgers.get(peer.node, {}).values()
        is_fenced = any(each.evidence.ends(NEVER, since) for each in ledgers)
        size = len(ring.nodes) if ring else 0
        is_lost = size == 1 and not is_fenced
        return [peer._replace(born_at=since, is_present=size > 1, is_lost=is_lost)]

    async def _on_reading(self, source: str, host: WatchedHost) -> None:
        self._report.problems[source] = self._watch.problems[source, host.node]
        if host.is_lost and not any(each.is_lost for each in self._list_hosts()):
            LOG.info("%s reports that %s was fenced", source, host.name)
        self._has_news.set()

    async def _publish(self) -> None:
        while True:
            self._has_news.clear()
            if self._settings.authority is Authority.FENCING:
                self._report.written_at = loop_time()
                await asyncio.to_thread(self._file.write, deepcopy(self._report))
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_news.wait(), REPORT_SECONDS)
