"""Messages of the checkpoint service (CKPT).

A checkpoint holds data that outlives the process and the node that wrote it. Flag values match the
AIS specification.
"""

from enum import IntEnum
from typing import Annotated, Final, NamedTuple, TypeAlias

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_NAME_BYTES_MAX, AIS_PARTS_MAX, AIS_SECTION_BYTES_MAX
from unisono.ais.wire.objects import END, Incarnation, Name, Policy
from unisono.ais.wire.records import Bound, Int, Items, T

WHOLE_CHECKPOINT: Final = -1
"""The `part` of a NOT_EXIST response that is not about a section, which may well exist."""
KEEP: Final = 0
"""The `Put.expires` with which a section keeps its expiration time, and a new one has none."""
_Section: TypeAlias = Annotated[bytes, Bound(AIS_NAME_BYTES_MAX, CsError.NOT_EXIST)]
"""The name of an existing section."""
_Data: TypeAlias = Annotated[bytes, Bound(AIS_SECTION_BYTES_MAX)]
_Parts: TypeAlias = Annotated[Items[T], Bound(AIS_PARTS_MAX)]


class CheckpointFlag(IntEnum):
    """Flags for opening a checkpoint."""

    READ = 1
    WRITE = 2
    CREATE = 4


class CreationFlag(IntEnum):
    """Checkpoint creation flags: exactly one update mode, optionally combined with COLLOCATED."""

    ALL_REPLICAS = 1
    ACTIVE_REPLICA = 2
    ACTIVE_REPLICA_WEAK = 4
    COLLOCATED = 8


class SectionFilter(IntEnum):
    """A criterion that selects sections by expiration time during iteration."""

    FOREVER = 1
    EXPIRING_UNTIL = 2
    EXPIRING_FROM = 3
    CORRUPTED = 4
    """Matches no section, because writes are atomic and cannot leave one corrupted."""
    ANY = 5


class CheckpointAttributes(NamedTuple):
    """The creation attributes of a checkpoint.

    Only the retention time can be changed after the checkpoint has been created.

    Example:
        >>> attributes = ais.CheckpointAttributes(
        ...     update=1,
        ...     size=4096,
        ...     retention=0,
        ...     sections_max=4,
        ...     section_bytes_max=1024,
        ...     section_name_bytes_max=32,
        ... )
        >>> attributes.size
        4096
    """

    update: Int
    size: Int
    """The maximum total size of all sections, in bytes."""
    retention: Int
    """How long the checkpoint is kept after its last handle is closed, in nanoseconds."""
    sections_max: Int
    """The maximum number of sections. If 1, the checkpoint has one permanent, unnamed section."""
    section_bytes_max: Int
    section_name_bytes_max: Int


class OpenCheckpoint(NamedTuple):
    """A request to open or create a checkpoint. The result is `Opened`."""

    name: Name
    flags: Int
    attributes: CheckpointAttributes | None = None
    """The creation attributes. Required with the CREATE flag and forbidden without it."""
    policy: Policy = ()
    expect: Policy = ()
    timeout: Int = END
    incarnation: Incarnation = b""


class SetRetention(NamedTuple):
    """A request to change a checkpoint's retention time."""

    handle: Int
    duration: Int


class SetActiveReplica(NamedTuple):
    """A request to make the caller's node the active replica of a collocated checkpoint."""

    handle: Int


class GetCheckpointStatus(NamedTuple):
    """A request for the status of a checkpoint. The result is `CheckpointStatus`."""

    handle: Int


class CreateSection(NamedTuple):
    """A request to create a section. The result is `SectionName`."""

    handle: Int
    section: Name
    """The section name. If empty, the service generates one."""
    expires: Int = END
    data: _Data = b""


class DeleteSection(NamedTuple):
    """A request to delete a named section. The unnamed section cannot be deleted."""

    handle: Int
    section: _Section


class SetExpiration(NamedTuple):
    """A request to set a section's absolute expiration time. `END` means that it never expires."""

    handle: Int
    section: _Section
    expires: Int


class Part(NamedTuple):
    """One part of a checkpoint write: `data` to store in `section` at byte `offset`."""

    section: _Section
    offset: Int
    data: _Data


class Write(NamedTuple):
    """A request to write several parts atomically.

    If it fails, `Response.part` is the index of the offending part.
    """

    handle: Int
    parts: _Parts[Part]


class Overwrite(NamedTuple):
    """A request to replace the entire contents of a section."""

    handle: Int
    section: _Section
    data: _Data


class Put(NamedTuple):
    """A request to overwrite a section, or to create it if it is missing.

    The result is `SectionName` if the section was created, and otherwise `Done`.
    """

    handle: Int
    section: Name
    expires: Int
    """The new expiration time, or `KEEP`."""
    data: _Data


class Range(NamedTuple):
    """One range of a checkpoint read: up to `size` bytes of `section`, from byte `offset`.

    By default the range covers the whole section.
    """

    section: _Section
    offset: Int = 0
    size: Int = END
    """The maximum number of bytes to read."""


class Read(NamedTuple):
    """A request to read ranges from a checkpoint. The result is `ReadData`."""

    handle: Int
    ranges: _Parts[Range]


class Iterate(NamedTuple):
    """A request to list the current sections. The result is `SectionNames`.

    The client then fetches the status of each section with `GetSections` or `NextSection`.
    """

    handle: Int
    selection: SectionFilter = SectionFilter.ANY
    time: Int = 0


class NextSection(NamedTuple):
    """A request for the status of the first of `sections` that still exists.

    The result is `SectionStatus`, or the error NO_SECTIONS if none exists. Clients send the
    remaining names in portions.
    """

    handle: Int
    sections: _Parts[_Section]


class GetSections(NamedTuple):
    """A request for the status of each of `sections`. The result is `SectionStatuses`."""

    handle: Int
    sections: _Parts[_Section]


class Synchronize(NamedTuple):
    """A request that completes once all replicas have received all earlier writes."""

    handle: Int
    timeout: Int = END


class TrackSections(NamedTuple):
    """A request to enable or disable `SectionsChanged` notifications for other handles' writes."""

    handle: Int
    wanted: bool


# -- Results and notifications ---------------------------------------------------------------------


class CheckpointStatus(NamedTuple):
    """The attributes, section count and memory use of a checkpoint."""

    attributes: CheckpointAttributes
    sections: Int
    memory_used: Int


class SectionName(NamedTuple):
    """The name of a newly created section."""

    section: bytes


class ReadData(NamedTuple):
    """The data read from a checkpoint, with one item per requested range."""

    data: Items[bytes]


class SectionNames(NamedTuple):
    """The names of a checkpoint's sections, in creation order."""

    sections: Items[bytes]


class SectionStatus(NamedTuple):
    """The expiration time, size and last update time of a section."""

    section: bytes
    expires: Int
    size: Int
    updated: Int
    """The cluster time of the last write, in nanoseconds."""
    is_corrupted: bool = False
    position: Int = 0
    """The index of this section in `NextSection.sections`."""


class SectionStatuses(NamedTuple):
    """The status of each requested section, or None for one that does not exist."""

    statuses: Items[SectionStatus | None]


class SectionsChanged(NamedTuple):
    """A notification that sections were created, written or removed.

    If `sections` is empty, any section may have changed.
    """

    handle: Int
    sections: Items[bytes]


LEVEL_6_MESSAGES: Final = Put, GetSections, SectionStatuses
MESSAGES: Final = (
    OpenCheckpoint, SetRetention, SetActiveReplica, GetCheckpointStatus, CreateSection,
    DeleteSection,
    SetExpiration, Write, Overwrite, Read, Iterate, NextSection, Synchronize, TrackSections,
    CheckpointStatus, SectionName, ReadData, SectionNames, SectionStatus, SectionsChanged,
    *LEVEL_6_MESSAGES,
)  # fmt: skip
"""The message types in numbering order. Append new types at the end."""
