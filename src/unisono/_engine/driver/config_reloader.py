"""Configuration reloader: reads the file again, in a thread, and compares it with what holds.

Interface:   effects `ReadConfiguration`, requests `ConfigurationRead`.
Corosync:    corosync exec/totemconfig.c, which reads in the ring's own thread.
Invariants:  the ring never waits for a disk or a name server; one thread at a time, whatever is
             asked; every ticket is answered, in time or with the reason.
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
"""A file, or a name in it, that takes longer has failed, whatever it says later."""
Load: TypeAlias = Callable[[ReadConfiguration], Loaded]
"""Reads and checks what is asked for; blocks; ConfigErrors, UnisonoError, OSError."""


class _Found(NamedTuple):
    loaded: Loaded | None
    problems: tuple[str, ...]


class ConfigReloader:
    """Reads when the services want it."""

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
        """`running` gives what holds at present; `tell` takes every answer, in the loop.

        `members` are the nodes whose daemons run, as far as this one knows; `warn` hears what
        `-t` would warn of.
        """
        self._load = load
        self._running = running
        self._tell = tell
        self._members = members
        self._warn = warn
        self._loop = loop
        self._patience = patience
        self._waiting: list[ReadConfiguration] = []
        """For the next readings: the file may have changed since the present one began."""
        self._asked: list[ReadConfiguration] = []
        """Who gets the answer of the present reading."""
        self._thread: threading.Thread | None = None
        self._timer: asyncio.TimerHandle | None = None

    def read(self, effect: ReadConfiguration) -> None:
        """Answer this ticket, with what differs from what holds."""
        if len(self._waiting) >= RELOADS_WAITING_MAX:
            self._tell(ConfigurationRead(effect.ticket, None, ("too many reloads at once",)))
            return
        self._waiting.append(effect)
        self._start()

    def close(self) -> None:
        """Answer nothing any more."""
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
            self._answer(_Found(None, ("the reading before has not come to an end yet",)))
            return
        # A daemon thread: nobody waits for it when the daemon ends.
        self._thread = threading.Thread(
            target=self._work, args=(first,), name="reload", daemon=True
        )
        try:
            self._thread.start()
        except RuntimeError as error:  # no space for one more thread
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
        except Exception as error:  # noqa: BLE001  whoever asked must hear of it, and the ring goes on
            found = _Found(None, (f"{type(error).__name__}: {error}",))
        try:
            self._loop.call_soon_threadsafe(self._found, found)
        except RuntimeError:
            return  # the loop was closed meanwhile: nobody wants to know

    def _found(self, found: _Found) -> None:
        self._thread = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._answer(found)

    def _give_up(self) -> None:
        self._timer = None
        self._answer(_Found(None, (f"no answer within {self._patience:g} s",)))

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
    """Whether one reading answers both."""
    return one.written == other.written and one.running is other.running


def nothing_to_read(_asked: ReadConfiguration) -> Loaded:
    """The Load of a node that was made without a file."""
    raise UnisonoError("this daemon was started without a configuration file")
