"""What an earlier unisonod saw before it ended, read from the blackbox that it saved."""

import os
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, TypedDict

from unisono._base.errors import UnisonoError
from unisono._os.command import printable
from unisono._os.process_identity import boot_id, start_ticks
from unisono.blackbox.dump import PRIORITIES, Entry
from unisono.blackbox.dump_directory import (
    RELEVANT_SECONDS,
    SUBDIRECTORY,
    Save,
    SaveKind,
    incarnation_of,
    list_saves,
)
from unisono.blackbox.libqb import decode_libqb
from unisono.blackbox.recorder import NOTABLE_EVENTS
from unisono.cli.blackbox import read_file

READ_SECONDS_MAX: Final = 10.0
FRESH_BOOT_SECONDS: Final = 3600
"""The uptime below which a save is shown however long the host has been off."""
FREQUENT_MIN: Final = 10
REPEATS_SHOWN: Final = 3
"""How many of the first, and of the last, occurrences of a frequent event are shown."""
_NOTABLE: Final = frozenset(event.name.lower() for event in NOTABLE_EVENTS)
_ROUTINE: Final = ("blackbox_dumped", "sync_finished")
_RAW_FIELDS: Final = re.compile(r" \([ab]=-?\d+( b=-?\d+)?\)$")


class Moment(TypedDict):
    """One line of a timeline."""

    time: float
    level: str
    event: str
    text: str
    omitted: int
    """The number of later events of the same kind that are left out."""


class LastMinute(TypedDict):
    """The last save of a daemon that has ended."""

    file: str
    saved: float
    this_boot: bool
    stopped: bool
    events: list[Moment]


def read_last_minutes(
    state_dir: Path, minutes: float, pid: int = 0
) -> tuple[list[LastMinute], list[str]]:
    """Return at most one save from earlier boots and one from this boot, and notes on errors.

    The saves of the running daemon, `pid`, are left out.
    """
    running = boot_id().hex(), incarnation_of(pid, start_ticks(pid))
    directory = state_dir / SUBDIRECTORY
    found: list[LastMinute] = []
    errors: list[str] = []

    def read() -> None:
        try:
            saves = list_saves(directory) if minutes and os.access(directory, os.F_OK) else []
        except OSError as error:
            errors.append(f"{directory}: {error.strerror}")
            return
        saves = [save for save in saves if save.process != running]
        for this_boot in (False, True):
            for save in _candidates(saves, minutes, this_boot=this_boot):
                try:
                    found.append(_read(directory, save, errors))
                    break
                except UnisonoError as error:
                    errors.append(str(error))

    reader = threading.Thread(target=read, daemon=True)  # a hung disk must not hide the findings
    reader.start()
    reader.join(READ_SECONDS_MAX)
    if reader.is_alive():
        errors.append(f"reading {directory} timed out")
    return list(found), [f"a saved blackbox could not be read ({error})" for error in errors[:1]]


def _candidates(saves: Sequence[Save], minutes: float, *, this_boot: bool) -> list[Save]:
    """Return the saves worth showing, best first. An abrupt end outranks an orderly one."""
    boot, now = boot_id().hex(), time.time()
    stopped = {save.process for save in saves if save.kind is SaveKind.STOPPED}

    def is_relevant(save: Save) -> bool:
        age = now - save.unix_ms / 1000
        is_recent = age <= minutes * 60
        if this_boot:
            return is_recent
        is_awaited = age <= RELEVANT_SECONDS or time.monotonic() < FRESH_BOOT_SECONDS
        return is_recent or (is_awaited and save.process not in stopped)

    relevant = [save for save in saves if (save.boot_id == boot) == this_boot and is_relevant(save)]
    return sorted(relevant, key=lambda save: (save.process in stopped, -save.number))


def _read(directory: Path, save: Save, errors: list[str]) -> LastMinute:
    path = directory / save.name
    entries, damage = decode_libqb(read_file(path))
    if damage:
        errors.append(f"part of {path} is damaged")
    return {
        "file": str(path),
        "saved": save.unix_ms / 1000,
        "this_boot": save.boot_id == boot_id().hex(),
        "stopped": save.kind is SaveKind.STOPPED,
        "events": list(_summarise(list(filter(_is_shown, entries)))),
    }


def _is_shown(entry: Entry) -> bool:
    if entry.function == "state_entered":
        return entry.text.startswith("Entering gather")
    is_notable = entry.function in _NOTABLE or entry.priority <= PRIORITIES.index("info")
    return is_notable and entry.function not in _ROUTINE


def _summarise(entries: Sequence[Entry]) -> Iterator[Moment]:
    totals = Counter(entry.function for entry in entries)
    seen: Counter[str] = Counter()
    for entry in entries:
        seen[entry.function] += 1
        position, total = seen[entry.function], totals[entry.function]
        omitted = total - 2 * REPEATS_SHOWN if total >= FREQUENT_MIN else 0
        if not REPEATS_SHOWN < position <= REPEATS_SHOWN + omitted:
            yield {
                "time": entry.when_ns / 1e9,
                "level": PRIORITIES[entry.priority],
                "event": entry.function,
                "text": _RAW_FIELDS.sub("", entry.text),
                "omitted": omitted if position == REPEATS_SHOWN else 0,
            }


def format_last_minute(minute: LastMinute) -> Iterator[str]:
    """Yield the lines of a timeline, followed by an empty one."""
    end = "it ended" if minute["this_boot"] else "this host went down"
    end = "it was stopped" if minute["stopped"] else end
    saved = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(minute["saved"]))
    yield f"The last minute that unisonod saved before {end} (at {saved}):"
    for moment in minute["events"]:
        seconds, millis = divmod(int(moment["time"] * 1000), 1000)
        clock = time.strftime("%H:%M:%S", time.localtime(seconds))
        more = f" [{moment['omitted']} more like this omitted]" if moment["omitted"] else ""
        yield f"  {clock}.{millis:03d}  {printable(moment['text'])}{more}"
    yield f"For details, run `unisono blackbox {printable(minute['file'])}`."
    yield ""
