"""Background reloading of the configuration.

The reloader answers each `ReadConfiguration` effect with a `ConfigurationRead` request that holds
either the changes or the errors. Unlike Corosync (exec/totemconfig.c), it reads in a separate
thread, so the ring never waits for a disk or a name server. At most one such thread runs at a time.
"""

import asyncio
import threading
from collections.abc import Callable, Collection
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple, TypeAlias

from unisono._base.config.grammar import ConfigErrors
from unisono._base.errors import UnisonoError
from unisono._base.ids import NodeId
from unisono.engine.config.changes import compare, unknown_directives
from unisono.engine.config.load import LoadedConfig
from unisono.engine.config.reload_interface import ConfigurationRead, ReadConfiguration
from unisono.engine.config.running_nodes import find_conflicts
from unisono.engine.config.settings import Settings
from unisono.engine.limits import PENDING_RELOADS_MAX

RELOAD_TIMEOUT_SECONDS: Final = 10.0
"""Time after which a reload fails. A result that arrives later is discarded."""
Load: TypeAlias = Callable[[ReadConfiguration], LoadedConfig]
"""A blocking function that loads and validates the configuration.

It may raise ConfigErrors, UnisonoError or OSError.
"""


class _LoadResult(NamedTuple):
    loaded: LoadedConfig | None
    problems: tuple[str, ...]
    is_unlisted: bool = False


class ConfigReloader:
    """A queue of reload requests, which are executed in a worker thread."""

    __slots__ = (
        "_in_progress", "_load", "_loop", "_members", "_on_result", "_running", "_thread",
        "_timeout_seconds", "_timer", "_waiting", "_warn",
    )  # fmt: skip

    def __init__(
        self,
        load: Load,
        running: Callable[[], Settings],
        on_result: Callable[[ConfigurationRead], None],
        *,
        members: Callable[[], Collection[NodeId]] = tuple,
        warn: Callable[[str], None] = lambda _text: None,
        loop: asyncio.AbstractEventLoop,
        timeout_seconds: float = RELOAD_TIMEOUT_SECONDS,
    ) -> None:
        """Create the reloader.

        Args:
            load: Loads the configuration. It runs in the worker thread.
            running: Returns the settings currently in effect.
            on_result: Called in the event loop with the result of each request.
            members: Returns the nodes that are known to be running.
            warn: Called with each warning that `unisonod -t` would print.
            loop: The event loop.
            timeout_seconds: Maximum duration of one reload.
        """
        self._load = load
        self._running = running
        self._on_result = on_result
        self._members = members
        self._warn = warn
        self._loop = loop
        self._timeout_seconds = timeout_seconds
        self._waiting: list[ReadConfiguration] = []
        """Requests for a later reload, since the file may have changed after this one began."""
        self._in_progress: list[ReadConfiguration] = []
        """Requests that the reload in progress will answer."""
        self._thread: threading.Thread | None = None
        self._timer: asyncio.TimerHandle | None = None

    def read(self, effect: ReadConfiguration) -> None:
        """Queue a reload. Its result is reported with the ticket of `effect`."""
        if len(self._waiting) >= PENDING_RELOADS_MAX:
            self._on_result(
                ConfigurationRead(
                    effect.ticket,
                    None,
                    (f"too many pending reloads (maximum {PENDING_RELOADS_MAX})",),
                )
            )
            return
        self._waiting.append(effect)
        self._start()

    def close(self) -> None:
        """Discard all pending requests without answering them."""
        self._waiting.clear()
        self._in_progress.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _start(self) -> None:
        if self._in_progress or not self._waiting:
            return
        first = self._waiting[0]
        batch = list(takewhile(partial(_can_share_reload, first), self._waiting))
        self._in_progress, self._waiting = batch, self._waiting[len(batch) :]
        if self._thread is not None:
            self._report(
                _LoadResult(None, ("the previous reload is still blocked on a file or host name",))
            )
            return
        # A daemon thread, so that a blocked reload does not delay exit.
        self._thread = threading.Thread(
            target=self._run_load, args=(first,), name="reload", daemon=True
        )
        try:
            self._thread.start()
        except RuntimeError as error:  # cannot create another thread
            self._thread = None
            self._report(_LoadResult(None, (str(error),)))
            return
        self._timer = self._loop.call_later(self._timeout_seconds, self._on_timeout)

    def _run_load(self, request: ReadConfiguration) -> None:
        try:
            result = _LoadResult(self._load(request), ())
        except ConfigErrors as error:
            result = _LoadResult(None, tuple(error.errors), error.is_host_unlisted)
        except (UnisonoError, OSError) as error:
            result = _LoadResult(None, (str(error),))
        except Exception as error:  # noqa: BLE001  report it without stopping the ring
            result = _LoadResult(None, (f"{type(error).__name__}: {error}",))
        try:
            self._loop.call_soon_threadsafe(self._on_loaded, result)
        except RuntimeError:
            return  # the loop has been closed

    def _on_loaded(self, result: _LoadResult) -> None:
        self._thread = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._report(result)

    def _on_timeout(self) -> None:
        self._timer = None
        self._report(
            _LoadResult(
                None, (f"reading the configuration timed out after {self._timeout_seconds:g} s",)
            )
        )

    def _report(self, result: _LoadResult) -> None:
        requests, self._in_progress = self._in_progress, []
        changes, problems = None, result.problems
        unknown: tuple[str, ...] = ()
        if result.loaded is not None:
            running, reloaded = self._running(), result.loaded.settings
            problems = find_conflicts(running, reloaded, self._members())
            changes = None if problems else compare(running, reloaded)
            unknown = tuple(unknown_directives(reloaded))
            for warning in result.loaded.warnings:
                self._warn(warning)
        for effect in requests:
            self._on_result(
                ConfigurationRead(effect.ticket, changes, problems, result.is_unlisted, unknown)
            )
        self._start()


def _can_share_reload(first: ReadConfiguration, other: ReadConfiguration) -> bool:
    """Return True if a single reload can answer both requests."""
    return first.written == other.written and first.running is other.running


def no_config_file(_request: ReadConfiguration) -> LoadedConfig:
    """Fail a reload. This is the `Load` function of a node without a configuration file."""
    raise UnisonoError("cannot reload: this node was started without a configuration file")
