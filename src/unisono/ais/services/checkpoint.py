"""Checkpoint and section records."""

from typing import Final, assert_never

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais.limits import AIS_SECTION_OVERHEAD_BYTES, AIS_SECTIONS_MAX
from unisono.ais.services.collection import Object
from unisono.ais.services.context import RequestError
from unisono.ais.wire.ckpt import CheckpointAttributes, CreationFlag, SectionFilter
from unisono.ais.wire.objects import END

_REPLICAS: Final = int(CreationFlag.COLLOCATED | CreationFlag.ALL_REPLICAS)

_FAST_SCAN_SECTIONS: Final = 1_000
"""The section count up to which searching for a free name is always fast enough."""


@event
class Section:
    """A section of a checkpoint."""

    data: bytes
    expires: int
    """The steady time at which the section is deleted, or `END`."""
    updated: int
    guest: bytes
    """The user that wrote the section last and is charged for it, or empty for the owner."""

    def open_data(self) -> bytearray:
        """Return the data as a mutable buffer, copying it only on first use."""
        data: object = self.data
        if isinstance(data, bytearray):
            return data
        buffer = bytearray(self.data)
        self.data = buffer  # type: ignore[assignment]  # readers treat it like bytes
        return buffer


@event
class Checkpoint(Object):
    """A checkpoint and its sections."""

    attributes: CheckpointAttributes
    retention: int
    kept_until: int
    """The time at which the checkpoint is deleted, or `END` while it is open."""
    active: int
    """The node with the active replica of a collocated checkpoint, or 0 if there is none."""
    sections: dict[bytes, Section]
    memory_used: int
    """The total size of all sections, in bytes."""
    trackers: dict[int, bool]
    """The handles that receive change notifications."""
    last_generated_name: int
    """The last number that was generated as a section name."""

    @property
    def is_collocated(self) -> bool:
        """Whether the data is accessible only while a replica is active."""
        return self.attributes.update & _REPLICAS == CreationFlag.COLLOCATED


def bytes_max(attributes: CheckpointAttributes) -> int:
    """Return the most memory that a checkpoint with these attributes can use, in bytes."""
    per_section = AIS_SECTION_OVERHEAD_BYTES + attributes.section_name_bytes_max
    return attributes.size + attributes.sections_max * per_section


def matches_filter(section: Section, selection: SectionFilter, time: int) -> bool:
    """Return True if `section` matches an iteration's filter."""
    match selection:
        case SectionFilter.ANY:
            return True
        case SectionFilter.FOREVER:
            return section.expires == END
        case SectionFilter.EXPIRING_UNTIL:
            return section.expires <= time
        case SectionFilter.EXPIRING_FROM:
            return time <= section.expires
        case SectionFilter.CORRUPTED:
            return False
        case _:
            assert_never(selection)


def generate_name_number(checkpoint: Checkpoint) -> int:
    """Return an unused number to serve as a section name.

    The search resumes after the last generated number, so that taken names are not scanned
    repeatedly. It wraps around at the longest permitted name or at twice the maximum section count.
    """
    last: int = min(10**checkpoint.attributes.section_name_bytes_max - 1, 2 * AIS_SECTIONS_MAX)
    if len(checkpoint.sections) <= max(last // 2, _FAST_SCAN_SECTIONS):  # or the scan may be slow
        for number in range(
            checkpoint.last_generated_name,
            checkpoint.last_generated_name + min(last, len(checkpoint.sections) + 1),
        ):
            if b"%d" % (number % last + 1) not in checkpoint.sections:
                return number % last + 1
    raise RequestError(
        CsError.INVALID_PARAM,
        f"cannot generate a section name of at most {checkpoint.attributes.section_name_bytes_max} "
        "bytes: supply a name",
    )
