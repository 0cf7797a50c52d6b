"""The client side of the checkpoint service (CKPT)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import TypeVar

from unisono._base.errors import CsError
from unisono.ais.client.aio.backend import now
from unisono.ais.client.aio.link import Notices
from unisono.ais.client.aio.named_object import NamedObject
from unisono.ais.client.core import Refusal, is_unknown
from unisono.ais.client.read_ahead import ReadAhead
from unisono.ais.client.values import Name, encoded, time_after
from unisono.ais.wire.ckpt import (
    KEEP,
    WHOLE_CHECKPOINT,
    CheckpointStatus,
    CreateSection,
    DeleteSection,
    GetCheckpointStatus,
    Iterate,
    Overwrite,
    Part,
    Put,
    Range,
    Read,
    SectionName,
    SectionsChanged,
    SetExpiration,
    TrackSections,
    Write,
)

D = TypeVar("D")


class Checkpoint(NamedObject):
    """A replicated table that outlives the process and the node that wrote it.

    Create one with `Session.checkpoint` and open it with `async with`. It maps keys to sections of
    bytes; a key given as a string is encoded as UTF-8. Reads see every write that completed earlier
    on any node. All methods can raise the errors described in `Session`.

    Example:
        >>> async with session.checkpoint("sessions") as sessions:
        ...     await sessions.set("anna", b"logged in")
        ...     await sessions.get("anna")
        b'logged in'
    """

    _overwrites = False
    """Whether the last `Put` found its section."""
    _was_busy = False
    """Whether the last `set` began while another request was pending."""

    # -- mapping interface -------------------------------------------------------------------------

    async def __getitem__(self, key: Name) -> bytes:
        """Return the data of section `key`.

        Raises:
            Refusal: With code NOT_EXIST, if there is no such section.
        """
        return (await self.read(Range(encoded(key))))[0]

    async def get(self, key: Name, default: D = None) -> bytes | D:  # type: ignore[assignment]  # same as dict.get
        """Return the data of section `key`, or `default` if there is no such section."""
        try:
            return await self[key]
        except Refusal as error:
            if error.code is not CsError.NOT_EXIST or error.part == WHOLE_CHECKPOINT:
                raise
            return default

    async def set(self, key: Name, data: bytes, *, expires: float | None = None) -> None:
        """Create or overwrite a section.

        Args:
            key: The section's key.
            data: Its new contents.
            expires: Time until the section is deleted, in seconds. If None, an existing section
                keeps its expiration time and a new one never expires.

        Raises:
            Refusal: If the checkpoint is read-only or one of its size limits would be exceeded.
        """
        section, core = encoded(key), self._link.connection.core
        # Overwrites that travel together are executed as one series, which is cheaper than `Put`.
        # The first of them finds nothing pending, so the previous call has to predict the others.
        was_busy, self._was_busy = self._was_busy, core.has_pending_requests
        joins_series = expires is None and self._overwrites and (was_busy or self._was_busy)
        if joins_series and await self._overwrite(section, data, None):
            return
        expiration = max(time_after(expires), KEEP + 1)
        if core.may_use_level_6:
            request = Put(self._open_handle, section, KEEP if expires is None else expiration, data)
            try:
                self._overwrites = not isinstance(await self._link.request(request), SectionName)
                return
            except Refusal as error:
                if not is_unknown(error):
                    raise
        while not await self._overwrite(section, data, None if expires is None else expiration):
            try:
                await self._link.request(
                    CreateSection(self._open_handle, section, expiration, data)
                )
                return
            except Refusal as conflict:
                if conflict.code is not CsError.EXIST:  # EXIST: another client created it first
                    raise

    async def _overwrite(self, section: bytes, data: bytes, expiration: int | None) -> bool:
        """Overwrite a section, or return False if it is missing."""
        try:
            if expiration is not None:
                await self._link.request(SetExpiration(self._open_handle, section, expiration))
            await self._link.request(Overwrite(self._open_handle, section, data))
        except Refusal as error:
            if error.code is not CsError.NOT_EXIST:
                raise
            return False
        return True

    async def delete(self, key: Name) -> None:
        """Delete section `key`.

        Raises:
            Refusal: With code NOT_EXIST, if there is no such section.
        """
        await self._link.request(DeleteSection(self._open_handle, encoded(key)))

    async def keys(self) -> Sequence[bytes]:
        """Return the keys of all sections, in order of creation."""
        names: Sequence[bytes] = (await self._link.request(Iterate(self._open_handle))).sections
        return names

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for key in await self.keys():
            yield key

    async def items(self) -> AsyncIterator[tuple[bytes, bytes]]:
        """Yield `(key, data)` for each section, skipping those deleted during the iteration.

        Sections are read in pages. An item reflects all writes that completed before the iteration
        began, and all of this session's. It may miss other changes of the last 10 ms.
        """
        sections = ReadAhead[bytes](await self.keys())
        while sections:
            if wanted := sections.list_wanted(now()):
                page = await self._read_page(wanted)
                sections.fill(page, self._link.connection.core, now())
            key, data = sections.take()
            if data is not None:
                yield key, data

    async def _read_page(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        """Return the data of as many leading keys as one read can, or None for a missing first."""
        while True:
            try:
                return await self.read(*map(Range, keys))
            except Refusal as error:
                if error.code is CsError.NOT_EXIST and not error.part:
                    return [None]
                if error.code not in (CsError.NOT_EXIST, CsError.TOO_BIG) or error.part <= 0:
                    raise
                keys = keys[: error.part]

    # -- section operations ------------------------------------------------------------------------

    async def create(self, data: bytes, key: Name = b"", *, expires: float | None = None) -> bytes:
        """Create a section.

        Args:
            data: Its contents.
            key: Its key. If empty, a key is generated.
            expires: Time until the section is deleted, in seconds. None keeps it indefinitely.

        Returns:
            The section's key.

        Raises:
            Refusal: With code EXIST, if the key is already in use.
        """
        request = CreateSection(self._open_handle, encoded(key), time_after(expires), data)
        section: bytes = (await self._link.request(request)).section
        return section

    async def write(self, *parts: Part) -> None:
        """Atomically write to parts of existing sections.

        Args:
            *parts: The section, offset and data of each write.

        Raises:
            Refusal: If any write is invalid, in which case none is applied.
        """
        await self._link.request(Write(self._open_handle, parts))

    async def read(self, *ranges: Range) -> Sequence[bytes]:
        """Atomically read parts of one or more sections.

        Args:
            *ranges: The section, offset and size of each read.

        Returns:
            The data for each range, in the same order.

        Raises:
            Refusal: With code NOT_EXIST, if a section is missing.
        """
        data: Sequence[bytes] = (await self._link.request(Read(self._open_handle, ranges))).data
        return data

    async def status(self) -> CheckpointStatus:
        """Return the checkpoint's attributes, number of sections and memory use."""
        status: CheckpointStatus = await self._link.request(GetCheckpointStatus(self._open_handle))
        return status

    def changes(self) -> Notices[SectionsChanged]:
        """Return a stream that reports the sections that other clients write or delete.

        Enter it with `async with`, then iterate with `async for`. A notification without sections
        means that any may have changed, for example because the reader has fallen behind.
        """
        begin, end = (TrackSections(self._open_handle, enabled) for enabled in (True, False))
        return Notices(self._link, self._open_handle, begin, end)
