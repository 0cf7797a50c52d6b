"""CKPT, the checkpoint service: data that survives the program and the node that wrote it.

Interface:   requests, then results and notices; `Update` and the flags have the numbers of AIS.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono.ais._wire.identity import Entry
from unisono.ais._wire.objects import END


class CheckpointFlag(IntEnum):
    """How it is opened."""

    READ = 1
    WRITE = 2
    CREATE = 4


class Update(IntEnum):
    """Creation flags: one of the first three, and perhaps COLLOCATED."""

    ALL_REPLICAS = 1
    ACTIVE_REPLICA = 2
    ACTIVE_REPLICA_WEAK = 4
    COLLOCATED = 8


class Chosen(IntEnum):
    """Sections that an iteration is about, by their expiration."""

    FOREVER = 1
    EXPIRING_UNTIL = 2
    EXPIRING_FROM = 3
    CORRUPTED = 4
    """There are none: a write is applied as a whole or not at all."""
    ANY = 5


class CheckpointAttributes(NamedTuple):
    """Fixed at creation, except `retention`."""

    update: int
    size: int
    """Of all sections together."""
    retention: int
    """How long it is kept when nobody has it open."""
    sections_max: int
    """1: there is one section, without a name, from the beginning on."""
    section_bytes_max: int
    section_name_bytes_max: int


class OpenCheckpoint(NamedTuple):
    """Result: `Opened`."""

    name: bytes
    flags: int
    attributes: CheckpointAttributes | None = None
    """If and only if CREATE is set."""
    policy: tuple[Entry, ...] = ()
    expect: tuple[Entry, ...] = ()
    """Whom the caller accepts as the owner; empty: everybody."""
    timeout: int = END


class SetRetention(NamedTuple):
    """Of a checkpoint."""

    handle: int
    duration: int


class SetActiveReplica(NamedTuple):
    """The caller's node has the active replica of a collocated checkpoint."""

    handle: int


class AskCheckpoint(NamedTuple):
    """Result: `CheckpointStatus`."""

    handle: int


class CreateSection(NamedTuple):
    """Result: `SectionName`."""

    handle: int
    section: bytes
    """Empty: the service finds a name."""
    expires: int = END
    data: bytes = b""


class DeleteSection(NamedTuple):
    """Not the one without a name."""

    handle: int
    section: bytes


class SetExpiration(NamedTuple):
    """Absolute time; `END`: never."""

    handle: int
    section: bytes
    expires: int


class Part(NamedTuple):
    """Of a write."""

    section: bytes
    offset: int
    data: bytes


class Write(NamedTuple):
    """All parts or none; the answer's index names the wrong one."""

    handle: int
    parts: tuple[Part, ...]


class Overwrite(NamedTuple):
    """Data and size of a section."""

    handle: int
    section: bytes
    data: bytes


class Range(NamedTuple):
    """Of a read."""

    section: bytes
    offset: int = 0
    size: int = END
    """At most."""


class Read(NamedTuple):
    """Result: `ReadData`."""

    handle: int
    ranges: tuple[Range, ...]


class Iterate(NamedTuple):
    """Result: `SectionNames`, as they are now; then ask for each with `NextSection`."""

    handle: int
    chosen: Chosen = Chosen.ANY
    time: int = 0


class NextSection(NamedTuple):
    """Result: `SectionStatus` of the first of these that still exists; NO_SECTIONS without one.

    Give only a few of the names that are left.
    """

    handle: int
    sections: tuple[bytes, ...]


class Synchronize(NamedTuple):
    """All replicas have what was written before."""

    handle: int
    timeout: int = END


class TrackSections(NamedTuple):
    """From now on, or no more, `SectionsChanged` comes for what others write."""

    handle: int
    wanted: bool


# -- results and notices ---------------------------------------------------------------------------


class CheckpointStatus(NamedTuple):
    """Of a checkpoint."""

    attributes: CheckpointAttributes
    sections: int
    memory_used: int


class SectionName(NamedTuple):
    """Of a new section."""

    section: bytes


class ReadData(NamedTuple):
    """For each range."""

    data: tuple[bytes, ...]


class SectionNames(NamedTuple):
    """In the order of their creation."""

    sections: tuple[bytes, ...]


class SectionStatus(NamedTuple):
    """Of a section."""

    section: bytes
    expires: int
    size: int
    updated: int
    """Agreed time of the last write."""
    is_corrupted: bool = False
    position: int = 0
    """Where it stands in the question."""


class SectionsChanged(NamedTuple):
    """These were created, written or removed. Without names: any of them may have been."""

    handle: int
    sections: tuple[bytes, ...]


MESSAGES: Final = (
    OpenCheckpoint, SetRetention, SetActiveReplica, AskCheckpoint, CreateSection, DeleteSection,
    SetExpiration, Write, Overwrite, Read, Iterate, NextSection, Synchronize, TrackSections,
    CheckpointStatus, SectionName, ReadData, SectionNames, SectionStatus, SectionsChanged,
)  # fmt: skip
"""In the order of their numbers; new ones come last."""
