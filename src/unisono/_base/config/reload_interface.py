"""The reload interface: what services and readers of the configuration say to each other.

Interface:   effects of the services `ReadConfiguration`, `SettingsChanged`, `CryptoStepDue`;
             requests to them `ConfigurationRead`, `ReloadAsked`.
Invariants:  services never read files, and the daemon decides nothing about a reload.
"""

from collections.abc import Mapping
from dataclasses import field
from enum import IntEnum

from unisono._base.config.changes import Changes
from unisono._base.config.settings import Settings
from unisono._base.event import event


@event
class ReadConfiguration:
    """Effect: read the files again and submit `ConfigurationRead` with the same ticket."""

    ticket: int
    written: Mapping[str, str | None] = field(default_factory=dict)
    """Goes before the files: keys that clients have set, as text, or deleted (None)."""
    running: Settings | None = None
    """What holds, if nothing but `written` is to change: files may have been edited meanwhile, key
    files be new, and names have no address now."""


@event
class ConfigurationRead:
    """Request: what was read; without `changes` the `problems` say why it cannot be used."""

    ticket: int
    changes: Changes | None
    problems: tuple[str, ...] = ()


@event
class ReloadAsked:
    """Request: the administrator of this node wants a reload, and reads the log."""


@event
class SettingsChanged:
    """Effect: from here on these settings hold; `changes.applied` may be empty."""

    changes: Changes


class CryptoStep(IntEnum):
    """What follows on all nodes after other keys or ciphers of knet are in their configurations."""

    SWITCH = 1
    """Send under the new ones: all nodes read packets under either."""
    FINISH = 2
    """Forget the former ones: nobody sends under them any more."""


@event
class CryptoStepDue:
    """Effect: the transport takes this step at this place of the order."""

    step: CryptoStep
