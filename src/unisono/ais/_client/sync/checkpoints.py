# Generated from src/unisono/ais/_client/aio/checkpoints.py by tools/generate_blocking.py: edit that file.
"""Checkpoints: tables that outlive the program and the node that wrote them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, TypeVar

from unisono._base.errors import CsError
from unisono.ais._client.core import Refusal
from unisono.ais._client.sync.notices import Notices
from unisono.ais._client.sync.opening import Opening
from unisono.ais._client.values import Name, encoded, time_after
from unisono.ais._wire.ckpt import (
    CheckpointAttributes,
    CheckpointFlag,
    CheckpointStatus,
    CreateSection,
    DeleteSection,
    GetCheckpointStatus,
    Iterate,
    OpenCheckpoint,
    Overwrite,
    Part,
    Range,
    Read,
    SectionsChanged,
    SetExpiration,
    TrackSections,
    Write,
)
from unisono.ais._wire.identity import Entry

if TYPE_CHECKING:
    from unisono.ais._client.sync.session import Session

D = TypeVar("D")


class Checkpoint(Opening):
    """A table of sections: keys and data are bytes; a key may be given as text.

    All nodes have it. Whoever reads sees everything that was written before, wherever.
    """

    def __init__(
        self,
        session: Session,
        name: bytes,
        create: CheckpointAttributes | None,
        writes: bool,
        policy: tuple[Entry, ...],
        expect: tuple[Entry, ...],
    ) -> None:
        flags = CheckpointFlag.READ | (CheckpointFlag.WRITE if writes else 0)
        flags |= CheckpointFlag.CREATE if create else 0
        super().__init__(session, name, OpenCheckpoint(name, flags, create, policy, expect))

    # -- as a mapping ------------------------------------------------------------------------------

    def __getitem__(self, key: Name) -> bytes:
        """The data of a section. ClusterError NOT_EXIST."""
        return (self.read(Range(encoded(key))))[0]

    def get(self, key: Name, default: D = None) -> bytes | D:  # type: ignore[assignment]  # as dict.get
        """The same; `default` if there is no such section."""
        try:
            return self[key]
        except Refusal as reason:
            if reason.code is not CsError.NOT_EXIST:
                raise
            return default

    def set(self, key: Name, data: bytes, *, expires: float | None = None) -> None:
        """Write a section, whether it is there or not.

        `expires`: seconds until it goes; None: as before, and a new one stays.
        """
        section, ends = encoded(key), time_after(expires)
        while True:
            try:
                if expires is not None:
                    self._session.ask(SetExpiration(self.handle, section, ends))
                self._session.ask(Overwrite(self.handle, section, data))
                return
            except Refusal as reason:
                if reason.code is not CsError.NOT_EXIST:
                    raise
            try:
                self._session.ask(CreateSection(self.handle, section, ends, data))
                return
            except Refusal as clash:
                if clash.code is not CsError.EXIST:  # else somebody was faster
                    raise

    def delete(self, key: Name) -> None:
        """Remove a section. ClusterError NOT_EXIST."""
        self._session.ask(DeleteSection(self.handle, encoded(key)))

    def keys(self) -> Sequence[bytes]:
        """Of all sections, in the order of their creation."""
        names: Sequence[bytes] = (self._session.ask(Iterate(self.handle))).sections
        return names

    def __iter__(self) -> Iterator[bytes]:
        yield from self.keys()

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Keys and data; what is removed meanwhile is left out."""
        for key in self.keys():
            data = self.get(key)
            if data is not None:
                yield key, data

    # -- more than a mapping -----------------------------------------------------------------------

    def create(self, data: bytes, key: Name = b"", *, expires: float | None = None) -> bytes:
        """A new section; without a key it gets one. Its key. ClusterError EXIST."""
        request = CreateSection(self.handle, encoded(key), time_after(expires), data)
        section: bytes = (self._session.ask(request)).section
        return section

    def write(self, *parts: Part) -> None:
        """Change parts of sections that are there: all or, after an error, none."""
        self._session.ask(Write(self.handle, parts))

    def read(self, *ranges: Range) -> Sequence[bytes]:
        """Parts of several sections, as they are at one moment."""
        data: Sequence[bytes] = (self._session.ask(Read(self.handle, ranges))).data
        return data

    def status(self) -> CheckpointStatus:
        """Attributes, number of sections, memory."""
        status: CheckpointStatus = self._session.ask(GetCheckpointStatus(self.handle))
        return status

    def changes(self) -> Notices[SectionsChanged]:
        """Which sections others write or remove, to be used by `with` and `for`."""
        begin, end = (TrackSections(self.handle, wanted) for wanted in (True, False))
        return Notices(self._session, self.handle, begin, end)
