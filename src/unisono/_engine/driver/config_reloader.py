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

from unisono._base.config.changes import compare
from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.load import Loaded
from unisono._base.config.reload_interface import ConfigurationRead, ReadConfiguration
from unisono._base.config.running_nodes import conflicts
from unisono._base.config.settings import Settings
from unisono._base.errors import UnisonoError
from unisono._base.ids import NodeId
from unisono._engine.limits import RELOADS_WAITING_MAX

PATIENCE_SECONDS: Final = 10.0
"""Time after which a reload fails. A result that arrives later is discarded."""
Load: TypeAlias = Callable[[ReadConfiguration], Loaded]
"""A blocking function that loads and validates the configuration.

It may raise ConfigErrors, UnisonoError or OSError.
"""


class _Found(NamedTuple):
    loaded: Loaded | None
    problems: tuple[str, ...]


class ConfigReloader:
    """A queue of reload requests, which are executed in a worker thread."""

    __slots__ = (
        "_asked", "_load", "_loop", "_members", "_patience", "_running", "_tell", "_thread",
        "_timer", "_waiting", "_warn",
    )  # fmt: skip

    def __init__(
        self,
        load: Load,
        running: Callable[[], Settings],
        tell: Callable[[ConfigurationRead], None],
        *,
        members: Callable[[], Collection[NodeId]] = tuple,
        warn: Callable[[str], None] = lambda _text: None,
        loop: asyncio.AbstractEventLoop,
        patience: float = PATIENCE_SECONDS,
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
        self._tell = tell
        self._members = members
        self._warn = warn
        self._loop = loop
        self._patience = patience
        self._waiting: list[ReadConfiguration] = []
        """Requests for a later reload, since the file may have changed after this one began."""
        self._asked: list[ReadConfiguration] = []
        """Requests that the reload in progress will answer."""
        self._thread: threading.Thread | None = None
        self._timer: asyncio.TimerHandle | None = None

    def read(self, effect: ReadConfiguration) -> None:
        """Queue a reload. Its result is reported with the ticket of `effect`."""
        if len(self._waiting) >= RELOADS_WAITING_MAX:
            self._tell(
                ConfigurationRead(
                    effect.ticket,
                    None,
                    (f"too many pending reloads (maximum {RELOADS_WAITING_MAX})",),
                )
            )
            return
        self._waiting.append(effect)
        self._start()

    def close(self) -> None:
        """Discard all pending requests without answering them."""
        self._waiting.clear()
        self._asked.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _start(self) -> None:
        if self._asked or not self._waiting:
            return
        first = self._waiting[0]
        together = list(takewhile(partial(_is_same, first), self._waiting))
        self._asked, self._waiting = together, self._waiting[len(together) :]
        if self._thread is not None:
            self._answer(
                _Found(None, ("the previous reload is still blocked on a file or host name",))
            )
            return
        # A daemon thread, so that a blocked reload does not delay exit.
        self._thread = threading.Thread(
            target=self._work, args=(first,), name="reload", daemon=True
        )
        try:
            self._thread.start()
        except RuntimeError as error:  # cannot create another thread
            self._thread = None
            self._answer(_Found(None, (str(error),)))
            return
        self._timer = self._loop.call_later(self._patience, self._give_up)

    def _work(self, asked: ReadConfiguration) -> None:
        try:
            found = _Found(self._load(asked), ())
        except ConfigErrors as error:
            found = _Found(None, tuple(error.errors))
        except (UnisonoError, OSError) as error:
            found = _Found(None, (str(error),))
        except Exception as error:  # noqa: BLE001  report it without stopping the ring
            found = _Found(None, (f"{type(error).__name__}: {error}",))
        try:
            self._loop.call_soon_threadsafe(self._found, found)
        except RuntimeError:
            return  # the loop has been closed

    def _found(self, found: _Found) -> None:
        self._thread = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._answer(found)

    def _give_up(self) -> None:
        self._timer = None
        self._answer(
            _Found(None, (f"reading the configuration timed out after {self._patience:g} s",))
        )

    def _answer(self, found: _Found) -> None:
        asked, self._asked = self._asked, []
        changes, problems = None, found.problems
        if found.loaded is not None:
            running, read = self._running(), found.loaded.settings
            problems = conflicts(running, read, self._members())
            changes = None if problems else compare(running, read)
            for warning in found.loaded.warnings:
                self._warn(warning)
        for effect in asked:
            self._tell(ConfigurationRead(effect.ticket, changes, problems))
        self._start()


def _is_same(one: ReadConfiguration, other: ReadConfiguration) -> bool:
    """Return True if a single reload can answer both requests."""
    return one.written == other.written and one.running is other.running


def no_config_file(_asked: ReadConfiguration) -> Loaded:
    """Fail a reload. This is the `Load` function of a node without a configuration file."""
    raise UnisonoError("cannot reload: this node was started without a configuration file")
