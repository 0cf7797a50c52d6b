"""When a member must not found a store, because that could pass for one that exists.

Clients know a store only by its address. So each Unix socket gets a *record*, a file beside it that
names the store which it has served, and which outlives the member and its data directory.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._base.text import format_command
from unisono._os.linux.files import write_atomically
from unisono._os.trusted_path import Role, check_path
from unisono.replication.driver import LOG
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.messages import StartView
from unisono.replication.storage.layout import LogFiles, read_start
from unisono.store.server.member import Member
from unisono.store.wire.addresses import parse_address

RECORD_SUFFIX: Final = ".store"
RECORD_BYTES_MAX: Final = 8_192
"""A cluster ID and the longest path."""


class SocketRecord(NamedTuple):
    """The store that a socket has served. Both fields are empty if the file is unusable."""

    cluster: str
    data_dir: str


def _read_records(paths: Iterable[Path]) -> dict[Path, SocketRecord]:
    records = {}
    for path in paths:
        try:
            check_path(path, Role.FILE)
            cluster, _, data_dir = os.fsdecode(read_start(path, RECORD_BYTES_MAX)).partition("\n")
            records[path] = SocketRecord(cluster, data_dir.removesuffix("\n"))
        except OSError:
            if os.path.lexists(path):
                records[path] = SocketRecord("", "")
    return records


def _locate_records(addresses: Iterable[str]) -> list[Path]:
    if run_inline.get():  # simulations have no real sockets
        return []
    paths = (each for each in map(parse_address, addresses) if isinstance(each, str))
    return [Path(each + RECORD_SUFFIX).absolute() for each in paths]


def _refuse(others: Mapping[Path, SocketRecord]) -> None:
    """Raise StorageError if there are any records of other stores."""
    for path, record in others.items():
        origin = f" from the data directory {record.data_dir}" if record.data_dir else ""
        raise StorageError(
            f"the socket {path.with_suffix('')} has served another store{origin}. This one would "
            "lack its data, and grant its locks again. Restart that member with its usual options "
            "and data, or restore a backup. For a deliberate new start, stop the old store's "
            f"clients and run `{format_command('rm', *others)}`"
        )


class FoundingGuard:
    """Stops a replica before it takes part in a founding that it must not.

    A founding commits only once all of its voters have stored it, so one of them can prevent it.
    """

    def __init__(self, member: Member, explain_guess: Callable[[], str]) -> None:
        """`explain_guess` returns why the cluster's size is only a guess, or "" if it is known."""
        self._member, self._core, self._explain_guess = member, member.driver.core, explain_guess
        self._records: dict[Path, SocketRecord] = {}
        self._has_founded = False
        self._is_record_due = asyncio.Event()
        self._core.check_view = self._check_view

    def _check_view(self, start: StartView) -> None:
        is_empty = start.commit == 0
        is_founding = is_empty or any(each.is_unanimous for each in start.record.outgoing)
        if is_founding and (guess := self._explain_guess()):  # each host could found its own
            raise StorageError(f"refusing to found a store: {guess}")
        self._check_sockets(start.record.configuration, is_empty=is_empty)
        self._has_founded |= is_empty

    def _check_sockets(self, configuration: Configuration, *, is_empty: bool) -> None:
        """Raise StorageError unless the store is the sockets' own, a recovery, or being joined."""
        is_alone = [each.id for each in configuration.voters] == [self._core.state.member]
        if (is_empty or is_alone) and not configuration.predecessor:
            cluster = configuration.cluster.hex()
            _refuse({path: x for path, x in self._records.items() if x.cluster != cluster})

    async def protect(self, addresses: Iterable[str], *, has_peers: bool = True) -> None:
        """Take the records of some addresses into account. Raises StorageError.

        An empty member that has no peers can only found a store, so it is refused before it starts.
        """
        if not (paths := _locate_records(addresses)):
            return
        self._records = await asyncio.to_thread(_read_records, paths)
        database = LogFiles(self._member.settings.data_dir).database
        if configuration := self._core.state.executor.configuration:
            self._check_sockets(configuration, is_empty=self._has_founded)
        elif not (has_peers or await asyncio.to_thread(os.path.lexists, database)):
            _refuse(self._records)

    def demand_records(self) -> bool:
        """Return whether an answer has to wait for the records, and if so have them written.

        A member that confirmed a write first, and was killed, would leave its socket to any store.
        Until it has a store, it only tells its clients why they wait.
        """
        configuration = self._core.state.executor.configuration
        if has_store := bool(configuration and configuration.cluster):
            self._is_record_due.set()
        return has_store

    @asynccontextmanager
    async def recording(
        self, addresses: Iterable[str], on_recorded: Callable[[], None]
    ) -> AsyncGenerator[None, None]:
        """Write the records of sockets that the member has bound, once it knows its store."""

        async def write_when_due() -> None:
            await is_due.wait()
            await self._write_records(addresses)
            on_recorded()

        if not _locate_records(addresses) or await self._write_records(addresses):
            on_recorded()
            yield
            return
        is_due = self._is_record_due = asyncio.Event()
        self._member.read(lambda _unknown: is_due.set())  # it finishes in the first view
        task = asyncio.create_task(write_when_due())
        try:
            yield
        finally:
            is_due.set()
            await task

    async def _write_records(self, addresses: Iterable[str]) -> bool:
        """Return False if the member has no store yet."""
        configuration = self._core.state.executor.configuration
        if not (configuration and configuration.cluster):
            return False
        record = SocketRecord(configuration.cluster.hex(), str(self._member.settings.data_dir))
        data = os.fsencode("".join(f"{each}\n" for each in record))
        for path in _locate_records(addresses):
            try:
                if self._records.get(path) != record:
                    await asyncio.to_thread(write_atomically, path, data, mode=0o644)
            except (OSError, RuntimeError) as error:  # a full disk must not keep a voter out
                LOG.warning("Cannot record this store in %s: %s", path, error)
        return True
