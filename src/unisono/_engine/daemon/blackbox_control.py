"""Blackbox control: this daemon's blackbox, its crash dumper, and the dumps that are asked for.

Interface:   `DumpAsked` in, `DumpReport` out.
Corosync:    corosync exec/logsys.c (the blackbox), exec/main.c (the dump on a signal).
Invariants:  nothing is made before `open`, which is after daemonising and under the pid file's
             lock; a daemon without a recorder, or without its crash dumper, goes on and says so.
"""

import asyncio
import os
from collections.abc import Callable, Container
from pathlib import Path
from typing import TYPE_CHECKING, Final

from unisono._base.config.settings import LoggingSettings
from unisono._base.errors import CsError
from unisono._base.ipc_interface import DumpAsked, DumpReport
from unisono._base.limits import BLACKBOX_CELLS_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._runtime.blackbox.crash_dumper import CrashDumper, DumpMade, DumpRendered
from unisono._runtime.blackbox.recorder import Blackbox
from unisono._runtime.blackbox.wire.dump_file import CELL_BYTES
from unisono._runtime.blackbox.wire.ring import TEXT_CELLS_MAX
from unisono._runtime.logs.log_messages import Level

if TYPE_CHECKING:
    from unisono._base.status import RecorderStatus

DUMPER_AGAIN_SECONDS: Final = 10.0
"""After its end a crash dumper is started again; not more often than that."""
_PRIORITIES: Final = {
    Level.TRACE: 8,
    Level.DEBUG: 7,
    Level.INFO: 6,
    Level.NOTICE: 5,
    Level.WARNING: 4,
    Level.ERROR: 3,
    Level.CRIT: 2,
}
"""As in syslog(3), with trace below."""


class BlackboxControl:
    """The recorder of one daemon; off until `open`, and for good where the settings say so."""

    __slots__ = (
        "_asked",
        "_for_libqb",
        "_dumper",
        "_is_on",
        "_loop",
        "_on_log",
        "_recorder",
        "_report",
        "_timer",
    )  # fmt: skip

    def __init__(
        self,
        settings: LoggingSettings,
        node_id: int,
        directory: Path,
        *,
        on_log: Callable[[Log], None],
        report: Callable[[DumpReport], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Dumps go into `directory`; `event` hears of what goes wrong, and may come back here."""
        cells = min(max(settings.blackbox_bytes // CELL_BYTES, TEXT_CELLS_MAX), BLACKBOX_CELLS_MAX)
        self._is_on = settings.blackbox
        self._recorder = Blackbox(node_id, cells=cells, announce=on_log)
        self._dumper = CrashDumper(directory, announce=on_log)
        self._on_log = on_log
        self._report = report
        self._loop = loop
        self._asked: list[DumpAsked] = []
        """For a dump that is being written."""
        self._for_libqb: list[DumpAsked] = []
        """For one that is there, but not yet as libqb's tools read it."""
        self._timer: asyncio.TimerHandle | None = None

    def open(self) -> None:
        """Begin to record; fatal signals, too."""
        if self._is_on and self._recorder.open():
            self._recorder.catch_fatal_signals()
            self._start_dumper()

    def shortcut(
        self, counts: dict[LogEvent, int], told: Container[LogEvent], tell: Callable[[Log], None]
    ) -> Callable[[Log], None]:
        """Takes every log event: counts it, records it, or tells it if it has text or is `told`."""
        if self._is_on:
            return self._recorder.shortcut(counts, told, tell)

        def count(entry: Log) -> None:
            counts[entry.event] += 1
            if entry.text or entry.event in told:
                tell(entry)

        return count

    def record(self, entry: Log) -> None:
        """Any log event."""
        if self._is_on:
            self._recorder.record(entry.event, entry.a, entry.b, entry.text)

    def listener(self, level: Level, subsystem: str, text: str) -> None:
        """A sentence of the log."""
        if self._is_on:
            self._recorder.log(_PRIORITIES.get(level, 2), subsystem, text)

    def close(self, *, clean: bool) -> None:
        """Record no more. Only a `clean` end leaves no dump behind."""
        if self._timer is not None:
            self._timer.cancel()
        if self._dumper.descriptor >= 0:
            self._loop.remove_reader(self._dumper.descriptor)
        if clean:
            self._dumper.finish()
        self._recorder.close()

    def status(self) -> "RecorderStatus":
        """For people: plain values."""
        return {
            "on": self._recorder.descriptor >= 0,
            "bytes": self._recorder.ring_bytes if self._is_on else 0,
            "missed": self._recorder.missed if self._is_on else 0,
            "dumper": self._dumper.pid,
        }

    # -- dumps that are asked for ------------------------------------------------------------------

    def asked(self, question: DumpAsked) -> None:
        """A client wants a dump: it is answered when the crash dumper has made it."""
        error = CsError.OK
        if self._dumper.descriptor < 0:
            error = CsError.NOT_SUPPORTED
        elif not self._asked and not self._dumper.request():
            error = CsError.TRY_AGAIN
        if error is CsError.OK:
            self._asked.append(question)
        else:
            self._answer([question], b"", error)

    def _on_dumper(self) -> None:
        descriptor = self._dumper.descriptor
        for answer in self._dumper.receive():
            if isinstance(answer, DumpRendered):
                waiting, self._for_libqb = self._for_libqb, []
                self._answer(waiting, b"", CsError.OK)
                continue
            asked, self._asked = self._asked, []
            if isinstance(answer, DumpMade):
                self._on_log(Log(LogEvent.BLACKBOX_DUMPED, text=str(answer.path)))
                body, error = os.fsencode(answer.path), CsError.OK
                self._for_libqb += [each for each in asked if each.for_libqb]
                asked = [each for each in asked if not each.for_libqb]
            else:
                self._on_log(Log(LogEvent.BLACKBOX_NOT_DUMPED, text=answer.reason))
                body, error = answer.reason.encode(), CsError.LIBRARY
            self._answer(asked, body, error)
        if self._dumper.descriptor < 0:
            # It is closed: the next dumper's may have its number, and would never be listened to.
            self._loop.remove_reader(descriptor)
            self._on_dumper_gone()

    def _on_dumper_gone(self) -> None:
        asked, self._asked, self._for_libqb = self._asked + self._for_libqb, [], []
        self._answer(asked, b"", CsError.TRY_AGAIN)
        self._timer = self._loop.call_later(DUMPER_AGAIN_SECONDS, self._start_dumper)

    def _start_dumper(self) -> None:
        self._timer = None
        if self._dumper.start(self._recorder):
            self._loop.add_reader(self._dumper.descriptor, self._on_dumper)

    def _answer(self, asked: list[DumpAsked], text: bytes, error: CsError) -> None:
        for question in asked:
            self._report(DumpReport(question.client, question.request, error, text))
