"""Checkpoints: tables that outlive the program and the node that wrote them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING, TypeVar

from unisono._base.errors import CsError
from unisono.ais._client.aio.notices import Notices
from unisono.ais._client.aio.opening import Opening
from unisono.ais._client.core import Refusal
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
    from unisono.ais._client.aio.session import Session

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

    async def __getitem__(self, key: Name) -> bytes:
        """The data of a section. ClusterError NOT_EXIST."""
        return (await self.read(Range(encoded(key))))[0]

    async def get(self, key: Name, default: D = None) -> bytes | D:  # type: ignore[assignment]  # as dict.get
        """The same; `default` if there is no such section."""
        try:
            return await self[key]
        except Refusal as reason:
            if reason.code is not CsError.NOT_EXIST:
                raise
            return default

    async def set(self, key: Name, data: bytes, *, expires: float | None = None) -> None:
        """Write a section, whether it is there or not.

        `expires`: seconds until it goes; None: as before, and a new one stays.
        """
        section, ends = encoded(key), time_after(expires)
        while True:
            try:
                if expires is not None:
                    await self._session.ask(SetExpiration(self.handle, section, ends))
                await self._session.ask(Overwrite(self.handle, section, data))
                return
            except Refusal as reason:
                if reason.code is not CsError.NOT_EXIST:
                    raise
            try:
                await self._session.ask(CreateSection(self.handle, section, ends, data))
                return
            except Refusal as clash:
                if clash.code is not CsError.EXIST:  # else somebody was faster
                    raise

    async def delete(self, key: Name) -> None:
        """Remove a section. ClusterError NOT_EXIST."""
        await self._session.ask(DeleteSection(self.handle, encoded(key)))

    async def keys(self) -> Sequence[bytes]:
        """Of all sections, in the order of their creation."""
        names: Sequence[bytes] = (await self._session.ask(Iterate(self.handle))).sections
        return names

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for key in await self.keys():
            yield key

    async def items(self) -> AsyncIterator[tuple[bytes, bytes]]:
        """Keys and data; what is removed meanwhile is left out."""
        for key in await self.keys():
            data = await self.get(key)
            if data is not None:
                yield key, data

    # -- more than a mapping -----------------------------------------------------------------------

    async def create(self, data: bytes, key: Name = b"", *, expires: float | None = None) -> bytes:
        """A new section; without a key it gets one. Its key. ClusterError EXIST."""
        request = CreateSection(self.handle, encoded(key), time_after(expires), data)
        section: bytes = (await self._session.ask(request)).section
        return section

    async def write(self, *parts: Part) -> None:
        """Change parts of sections that are there: all or, after an error, none."""
        await self._session.ask(Write(self.handle, parts))

    async def read(self, *ranges: Range) -> Sequence[bytes]:
        """Parts of several sections, as they are at one moment."""
        data: Sequence[bytes] = (await self._session.ask(Read(self.handle, ranges))).data
        return data

    async def status(self) -> CheckpointStatus:
        """Attributes, number of sections, memory."""
        status: CheckpointStatus = await self._session.ask(GetCheckpointStatus(self.handle))
        return status

    def changes(self) -> Notices[SectionsChanged]:
        """Which sections others write or remove, to be used by `async with` and `async for`."""
        begin, end = (TrackSections(self.handle, wanted) for wanted in (True, False))
        return Notices(self._session, self.handle, begin, end)
