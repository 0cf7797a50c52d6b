"""The events that services and the daemon exchange during a reload.

Services emit the effects `ReadConfiguration`, `CryptoProposed`, `SettingsChanged`, `CryptoReloaded`
and `CryptoStepDue`, and receive the requests `ConfigurationRead`, `ReloadRequested` and
`NamesResolvable`. Services make all decisions about a reload, and the daemon does all file I/O.
"""

from collections.abc import Mapping
from dataclasses import field
from enum import IntEnum

from unisono._base.event import event
from unisono.engine.config.changes import Changes
from unisono.engine.config.settings import KnetSettings, Settings


@event
class ReadConfiguration:
    """An effect that asks the daemon to reread the configuration.

    The daemon responds with a `ConfigurationRead` that has the same ticket.
    """

    ticket: int
    written: Mapping[str, str | None] = field(default_factory=dict)
    """Keys that clients have set (as text) or deleted (None). They override the files."""
    running: Settings | None = None
    """The current settings, if only `written` is to be applied.

    This keeps edited files, replaced key files and failing name lookups from affecting the result.
    """


@event
class ConfigurationRead:
    """The result of `ReadConfiguration`. If `changes` is None, `problems` lists the errors."""

    ticket: int
    changes: Changes | None
    problems: tuple[str, ...] = ()
    is_unlisted: bool = False
    """Whether the file is valid except that its nodelist does not contain this node."""
    unknown: tuple[str, ...] = ()
    """The keys in the file that this release does not have."""


@event
class ReloadRequested:
    """A reload request from the local administrator. Its outcome is reported in the log."""


@event
class NamesResolvable:
    """A report that an unresolved address in the running nodelist may now be available."""


@event
class SettingsChanged:
    """An effect that activates new settings. `changes.applied` may be empty."""

    changes: Changes


@event
class CryptoProposed:
    """An effect that announces the knet settings in the file before this node votes for a reload.

    Another member can apply the reload and switch to them before this node has applied it.
    """

    knet: KnetSettings


@event
class CryptoReloaded:
    """An effect that announces the knet settings of a reload once it has been applied.

    They may differ from the transport's even if the reload changed nothing, because a node that
    misses a reload adopts the new key from its file without changing its settings. If a partition
    interrupted the reload, they are those that were read before the interruption.
    """

    knet: KnetSettings


class CryptoStep(IntEnum):
    """A cluster-wide step in changing the key or cipher of knet after a reload."""

    SWITCH = 1
    """Start sending with the new configuration. Slower nodes may not have applied it yet."""
    FINISH = 2
    """Discard the old configuration, which no node uses for sending any more."""


@event
class CryptoStepDue:
    """An effect that makes the transport perform `step` at this point in the total order."""

    step: CryptoStep
