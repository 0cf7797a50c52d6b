"""A real node on a clock that the test controls, and a snapshot of everything that it holds."""

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from functools import cache, partial
from pathlib import Path
from types import MethodType
from typing import Any, Final

from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono._base.log_events import Log, LogEvent, LogMessage
from unisono._daemon.instance import Instance
from unisono._daemon.logs import DaemonLog
from unisono.engine.config.changes import ReadConfiguration
from unisono.engine.config.settings import Settings
from unisono.engine.daemon.node import Node
from unisono.engine.driver.config_reloader import make_config_loader
from unisono.engine.services.service import Handler
from unisono.engine.wire.ipc.cmap import Map

EPOCH_SECONDS: Final = 1_000_000
"""The start of the clock. It is late enough to tell points in time from durations."""
TIME: Final = "a point in time"
HISTORY: Final = {
    "messages", "answered_at", "_timely_at", "_silent_since",  # what has been received
    "_logged_sources",  # the multicasts of other tests can arrive at any time
    "idle_rotations", "seq_unchanged", "_last_origin",
    "stream", "lines", "_writing_since", "_last_ms", "Target._failed",  # earlier log lines
    "Target._reported", "_last_error", "_quiet_until",
    "counters", "_counters", "counts", "_counts", "_observer", "_rate_limit", "_absent_seconds",
    "hellos", "_repeats", "_sequence", "_retry_ns", "_handshakes",  # messages already sent
    "_unused", "_limits",  # of log files and links that have been closed
    "KnetContext.crypto",  # only the first key; KeySlots holds the current one
    "_offered_ms", "_tick_ns", "_token_tick_ns", "_resigned_seq", "_has_lease",  # fixed per ring
    "Leases._was_quorate", "Leases._latest",  # at any time, so also before the reload
    "_doubt_until",  # derived from the latest pause
    "_jitter", "_reserved_fd",  # arbitrary
}  # fmt: skip
"""The attributes that only record what has happened, and so may differ after a reload."""
State = dict[str, object]
_NUMBER: Final = int | float
_ATOM: Final = str | None | Enum | Path | Settings | frozenset


class _Loop(asyncio.SelectorEventLoop):
    now = float(EPOCH_SECONDS)

    def time(self) -> float:
        return self.now

    def step(self, seconds: float) -> None:
        self.now += seconds
        self.run_until_complete(asyncio.sleep(0))

    def call(self, function: Callable[[], None]) -> None:
        async def run() -> None:
            function()

        self.run_until_complete(run())


class LiveNode:
    """Node 1 of a cluster whose other nodes are down. Without peers, every run is the same."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / "corosync.conf"
        self._file.touch(0o600)
        self._instance = Instance(directory / "instance")
        self._instance.prepare()
        self._load = make_config_loader(self._file, 1, directory, self._instance)
        self._events: dict[LogEvent, Log] = {}

    def read(self, text: str) -> Settings:
        """Write the file and return its settings, or raise what a start would."""
        self._file.write_text(text)
        return self._load(ReadConfiguration(0)).settings

    @contextmanager
    def started(self, text: str) -> Iterator[None]:
        settings = self.read(text)
        for stored in self._file.parent.glob("instance/ringid_*"):
            stored.unlink()
        log = DaemonLog(settings.logging)
        with asyncio.Runner(loop_factory=_Loop) as runner:
            self._loop: Any = runner.get_loop()
            self._loop.call(partial(self._start, settings, log))
            try:
                self._run_until(self._node.formed.done)
                yield
            finally:
                self._loop.call(self._node.close)
                log.close()

    def _start(self, settings: Settings, log: DaemonLog) -> None:
        self._node = Node(
            settings,
            self._instance,
            log,
            config_file=self._file,
            load=self._load,
            clock=lambda: int(self._loop.now * SECOND),
            listener=lambda entry: self._events.update({entry.event: entry}),
        )
        self._node.start()

    def _run_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            assert not self._node.stopped.done() and self._loop.now < EPOCH_SECONDS + 60
            is_reading = self._node._reloader._thread is not None
            if is_reading:
                self._node._reloader._thread.join()
            self._loop.step(0 if is_reading else 0.05)
        for _ in range(3):
            self._loop.step(0.01)

    def reload(self, text: str) -> str:
        """Reload, and return the reason for a refusal, or "" on success."""
        self._file.write_text(text)
        self._events.clear()
        self._loop.call(self._node.on_sighup)
        self._run_until(lambda: LogEvent.RELOAD_ENDED in self._events)
        is_applied = self._events[LogEvent.RELOAD_ENDED].a == CsError.OK
        return "" if is_applied else self._events[LogEvent.RELOAD_VETOED].text

    def awaiting_restart(self) -> list[str]:
        """Return the keys that the status lists as awaiting a restart."""
        return [item["key"] for item in self._node._services.status()["awaiting_restart"]]

    def visible(self) -> State:
        """Return what clients see: all of CMAP, and the status without its counters."""
        services = self._node._services
        keys, status = services.cmap.read(Map.ICMAP, ""), services.status()
        state: State = {name: keys[name] for name in keys if not name.startswith("config.")}
        for name in ("quorate", "votes", "quorum_reason", "failure_detection_ms", "names"):
            state[name] = status.get(name)
        return state | {name: status["daemon"][name] for name in ("nodelist", "ports")}

    def internal(self) -> State:
        """Return every value that is reachable from the node, by its path."""
        assert self._node._log.flush(60)  # each target's thread applies its own settings
        state: State = {}
        seen: set[int] = set()
        waiting: list[tuple[str, Any]] = [("node", self._node)]
        for path, value in waiting:
            if isinstance(value, _NUMBER):
                state[path] = TIME if value > EPOCH_SECONDS * SECOND // 2 else value
            elif isinstance(value, _ATOM):
                state[path] = value
            elif isinstance(value, set):
                state[path] = frozenset(each for each in value if isinstance(each, int | str))
            elif isinstance(value, socket.socket):
                state[path] = value.fileno() >= 0 and (
                    getattr(value, "path", "") or value.getsockname()
                )
            elif id(value) not in seen and type(value) is not MethodType:
                if not _is_value(type(value)):  # equal values may or may not be shared
                    seen.add(id(value))
                waiting += [(f"{path}.{name}", part) for name, part in _parts(value)]
        return state


@cache
def _is_value(kind: Any) -> bool:
    options = getattr(kind, "__dataclass_params__", None)
    is_event = options is not None and not options.eq and kind.__hash__ is None
    return issubclass(kind, tuple | dict) or is_event or bool(options and options.frozen)


@cache
def _attributes(kind: type, own: tuple[str, ...]) -> list[str]:
    names = (*own, *(name for base in kind.__mro__ for name in getattr(base, "__slots__", ())))
    return [name for name in names if HISTORY.isdisjoint((name, f"{kind.__name__}.{name}"))]


def _parts(value: Any) -> list[tuple[object, object]]:
    if isinstance(value, partial):
        value = value.keywords
    if isinstance(value, dict):
        return [(key, value[key]) for key in sorted(value, key=str) if isinstance(key, int | str)]
    if isinstance(value, LogMessage | Handler):  # large tables of constants
        return []
    if isinstance(value, list | tuple):
        return list(enumerate(value))
    if not type(value).__module__.startswith("unisono."):
        return []
    names = _attributes(type(value), tuple(getattr(value, "__dict__", ())))
    return [(name, getattr(value, name, None)) for name in names]
