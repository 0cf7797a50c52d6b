"""The names and retention of saves, the excerpts of the blackbox that survive a power cut.

A save is a file in libqb's format. That has no header for metadata, so the name carries it. Saves
are ordered by a sequence number, because a host that was reset often boots with a wrong clock.

Each boot, and each daemon process within it, has a quota of its own. No number of saves by one
process can therefore evict those of another, and no number of restarts those of an earlier boot.
"""

import os
import re
from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

SUBDIRECTORY: Final = "unisonod.blackbox"
BOOTS_MAX: Final = 6
PROCESSES_PER_BOOT_MAX: Final = 4
SAVES_PER_PROCESS_MAX: Final = 4
RELEVANT_SECONDS: Final = 7 * 24 * 3600
"""How long a save is assumed to be waiting for an administrator."""


class SaveKind(StrEnum):
    """The role of a save among those of its process."""

    ONSET = "onset"
    """The first save of an incident."""
    UPDATE = "update"
    """A later save of the same incident, which replaces the previous update."""
    STOPPED = "stopped"
    """The last save of a process that went on to exit in an orderly way."""


_NAME: Final = re.compile(
    rf"(\d+)-(\d+)-([0-9a-f]{{32}})-([0-9a-f]{{8}})-({'|'.join(SaveKind)})\.qb"
)


class Save(NamedTuple):
    """The metadata in the name of a save."""

    number: int
    unix_ms: int
    boot_id: str
    incarnation: str
    kind: SaveKind

    @property
    def name(self) -> str:
        """The file name."""
        return f"{self.number:08d}-{'-'.join(map(str, self[1:]))}.qb"

    @property
    def process(self) -> tuple[str, str]:
        """The identity of the daemon process."""
        return self.boot_id, self.incarnation


def incarnation_of(pid: int, start_ticks: int) -> str:
    """Return a digest that identifies a process within one boot, despite the reuse of PIDs."""
    return f"{crc32(b'%d %d' % (pid, start_ticks)):08x}"


def list_saves(directory: int | Path) -> list[Save]:
    """Return the saves in a directory, oldest first. Raises OSError if it cannot be listed."""
    saves = []
    names = os.listdir(directory)  # noqa: PTH208  # it may be a descriptor
    for match in filter(None, map(_NAME.fullmatch, names)):
        number, unix_ms, boot_id, incarnation, kind = match.groups()
        saves.append(Save(int(number), int(unix_ms), boot_id, incarnation, SaveKind(kind)))
    return sorted(saves)


def select_retained(saves: Sequence[Save]) -> Iterator[Save]:
    """Yield the saves to keep, given all of them, oldest first."""
    now_ms = max(save.unix_ms for save in saves)  # the clock may be behind after a reset
    for boot in _thin(_group(saves, lambda save: save.boot_id), BOOTS_MAX, now_ms):
        processes = _group(boot, lambda save: save.process)
        for process in _thin(processes, PROCESSES_PER_BOOT_MAX, now_ms):
            current = [
                [save]
                for save, successor in zip(process, [*process[1:], None], strict=True)
                if not (successor and save.kind is successor.kind is SaveKind.UPDATE)
            ]
            for (save,) in _thin(current, SAVES_PER_PROCESS_MAX, now_ms):
                yield save


def _group(saves: Sequence[Save], key: Callable[[Save], object]) -> list[list[Save]]:
    groups: dict[object, list[Save]] = {}
    for save in saves:
        groups.setdefault(key(save), []).append(save)
    return sorted(groups.values(), key=lambda group: group[-1])


def _thin(groups: list[list[Save]], count_max: int, now_ms: int) -> list[list[Save]]:
    """Drop the groups that matter least until `count_max` remain, always keeping the last two.

    Outdated groups go first, then those that ended in an orderly way, then the newest. A series of
    failures, such as a fencing loop, thus keeps both its beginning and its end.
    """
    while len(groups) > count_max:
        older = groups[:-2]
        victims = [group for group in older if now_ms - group[-1].unix_ms > RELEVANT_SECONDS * 1000]
        victims += [group for group in older if group[-1].kind is SaveKind.STOPPED]
        groups.remove(victims[0] if victims else older[-1])
    return groups
