"""A checkpoint and its sections, and which attributes one can have.

Interface:   `Checkpoint`, `Section`; `check_attributes`, `bytes_max`.
Invariants:  `memory_used` is the size of all sections.
"""

from typing import Final, assert_never

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import (
    AIS_NAME_BYTES_MAX,
    AIS_REQUEST_BYTES_MAX,
    AIS_SECTION_BYTES_MAX,
    AIS_SECTION_OVERHEAD_BYTES,
    AIS_SECTIONS_MAX,
)
from unisono.ais._services.collection import Object
from unisono.ais._services.context import Refused
from unisono.ais._wire.ckpt import CheckpointAttributes, Chosen, Update
from unisono.ais._wire.objects import END

_REPLICAS: Final = int(Update.COLLOCATED | Update.ALL_REPLICAS)
_POLICIES: Final = (Update.ALL_REPLICAS, Update.ACTIVE_REPLICA, Update.ACTIVE_REPLICA_WEAK)

_SOON_COMPARED: Final = 1_000
"""So many names can be compared for each new section, and no others wait for it."""


@event
class Section:
    """Of a checkpoint."""

    data: bytes
    expires: int
    updated: int

    def open_data(self) -> bytearray:
        """The data, to be changed in place: only the first time it is copied."""
        data: object = self.data
        if isinstance(data, bytearray):
            return data
        opened = bytearray(self.data)
        self.data = opened  # type: ignore[assignment]  # as good for all who only read
        return opened


@event
class Checkpoint(Object):
    """A checkpoint and its sections."""

    attributes: CheckpointAttributes
    retention: int
    kept_until: int
    """`END` while somebody has it open."""
    active: int
    """Node of the active replica, if it is collocated; 0: none."""
    sections: dict[bytes, Section]
    memory_used: int
    """By all sections."""
    trackers: dict[int, bool]
    """Openings that want to hear of changes."""
    numbered: int
    """The last number that became a section's name."""

    @property
    def is_collocated(self) -> bool:
        """Whether data can be had only while somebody has activated a replica."""
        return self.attributes.update & _REPLICAS == Update.COLLOCATED


def check_attributes(attributes: CheckpointAttributes) -> None:
    """Refused unless a checkpoint can have them."""
    update, size, retention, sections, section_bytes, name_bytes = attributes
    if update & ~15 or update & 7 not in _POLICIES:
        raise Refused(CsError.INVALID_PARAM, "choose one of the three kinds of update")
    if min(size, retention, section_bytes, name_bytes) < 0 or sections < 1:
        raise Refused(CsError.INVALID_PARAM, "an attribute is too small")
    if name_bytes > AIS_NAME_BYTES_MAX:
        raise Refused(CsError.INVALID_PARAM, f"names have {AIS_NAME_BYTES_MAX} bytes at most")
    if sections * (name_bytes + 4) > AIS_REQUEST_BYTES_MAX:
        raise Refused(CsError.INVALID_PARAM, "the sections' names do not fit into one answer")
    if size > sections * section_bytes:
        raise Refused(CsError.INVALID_PARAM, "the sections together cannot become that large")
    if section_bytes > AIS_SECTION_BYTES_MAX or sections > AIS_SECTIONS_MAX:
        limits = f"{AIS_SECTIONS_MAX} sections of {AIS_SECTION_BYTES_MAX} bytes"
        raise Refused(CsError.INVALID_PARAM, f"a checkpoint has {limits} at most")


def bytes_max(attributes: CheckpointAttributes) -> int:
    """Memory that such a checkpoint can take."""
    per_section = AIS_SECTION_OVERHEAD_BYTES + attributes.section_name_bytes_max
    return attributes.size + attributes.sections_max * per_section


def is_chosen(section: Section, chosen: Chosen, time: int) -> bool:
    """Whether an iteration is about it."""
    match chosen:
        case Chosen.ANY:
            return True
        case Chosen.FOREVER:
            return section.expires == END
        case Chosen.EXPIRING_UNTIL:
            return section.expires <= time and section.expires != END
        case Chosen.EXPIRING_FROM:
            return time <= section.expires != END
        case Chosen.CORRUPTED:
            return False
        case _:
            assert_never(chosen)


def free_name(found: Checkpoint) -> int:
    """A number that is no section's name: the next one, so that none is looked at again and again.

    It begins anew where names are too short for more, or there could have been no more sections.
    """
    last: int = min(10**found.attributes.section_name_bytes_max - 1, 2 * AIS_SECTIONS_MAX)
    if len(found.sections) <= max(last // 2, _SOON_COMPARED):  # else all could be taken but one
        for number in range(found.numbered, found.numbered + min(last, len(found.sections) + 1)):
            if b"%d" % (number % last + 1) not in found.sections:
                return number % last + 1
    raise Refused(CsError.INVALID_PARAM, "names of sections are too short to make one")
