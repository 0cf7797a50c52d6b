"""A real, empty store for ordinary tests of asyncio and blocking programs."""

import tempfile
from contextlib import ExitStack
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from math import isfinite
from pathlib import Path
from typing import Any, Final, Self

import unisono
from unisono import blocking
from unisono._base.durations import to_seconds
from unisono._base.errors import UsageError
from unisono._base.holds import CLOCK_RATE_RATIO_MAX
from unisono.replication.levels import LEVELS
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.log import ORIGIN, ViewRecord
from unisono.replication.protocol.storage import Contents
from unisono.replication.storage.backup_file import NamedLog
from unisono.replication.storage.maintenance import restore
from unisono.replication.store import UnsyncedStore, store_factory
from unisono.store.client.aio.driver import send_queued_calls
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import format_url
from unisono.store.server.member import Member, log_name

START_SECONDS_MAX: Final = 60
ANCESTOR: Final = b"unisono.testing."
"""The cluster ID of the empty backup from which a store with a `path` starts."""
TTL_STRETCH: Final = 1.001
ROUNDING_SECONDS: Final = 0.002
TMPDIR_BYTES_MAX: Final = 70
"""Leaves room for our names within the 103 bytes that macOS allows the path of a socket."""


def create_socket_directory() -> tempfile.TemporaryDirectory[str]:
    """Create a private temporary directory whose path is short enough for a socket."""
    is_short = len(tempfile.gettempdirb()) <= TMPDIR_BYTES_MAX
    return tempfile.TemporaryDirectory(dir=None if is_short else "/tmp")  # noqa: S108  # a new one


def _restore_empty(data_dir: Path) -> None:
    """Restore the same empty backup as every other `Store`, so that their clients accept this."""
    configuration = Configuration(ANCESTOR, (), 1, 1, True, 0, level=LEVELS.high)
    entry = ViewRecord(1, configuration, (), (), is_forced=False).to_entry(ORIGIN)
    restore(NamedLog(log_name(DEFAULT_NAMESPACE), Contents(None, None, (), [entry])), data_dir)


class Store:
    """One member that runs in a background thread for the duration of a `with` block.

    It keeps its data in a temporary directory, without waiting for the disk, and serves a Unix
    socket, so subprocesses can use it too. Unlike `Cluster`, it runs in real time and injects no
    faults. This class is thread-safe.

    Args:
        path: Where to create the socket. The default is a temporary directory. A client of one
            store at this path moves on to the next, as it would after a restore.

    Example:
        >>> from unisono.testing import Store
        >>> with Store() as store:
        ...     logins = store.connect_blocking().open("logins", blocking.Dict[str, str])
        ...     revision = logins.set("token", "ann", ttl=3600)
        ...     store.advance(3600)
        ...     print(logins.get("token"))
        None
    """

    def __init__(self, path: Path | None = None) -> None:
        self.url = ""
        """The URL for `unisono.connect`, inside the block."""
        self._path = path
        self._stack = ExitStack()
        self._member: blocking.Cluster

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            directory = Path(stack.enter_context(create_socket_directory()))
            path = self._path or directory / "store"
            if self._path:
                _restore_empty(directory / "data")
            self._member = blocking.embedded(
                "test", data_dir=directory / "data", timeout=START_SECONDS_MAX
            )
            context = copy_context()
            context.run(store_factory.set, UnsyncedStore)
            context.run(stack.enter_context, self._member)
            stack.enter_context(self._member.admin.serve(f"unix:{path}"))
            self._member.ready(START_SECONDS_MAX)
            if self._path:
                self._member.admin.end_lock_delay(timeout=START_SECONDS_MAX)
            self.url, self._stack = format_url([f"unix:{path}"]), stack.pop_all()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stack.close()

    def connect(self, **options: Any) -> unisono.Cluster:
        """Return an asyncio client, to be used with `async with`.

        Args:
            **options: Keyword arguments of `unisono.connect`.
        """
        return unisono.connect(self.url, **options)

    def connect_blocking(self, **options: Any) -> blocking.Cluster:
        """Return a blocking client, which is closed together with the store.

        Args:
            **options: Keyword arguments of `unisono.blocking.connect`.
        """
        cluster = blocking.connect(self.url, **options)
        self._stack.callback(cluster.close)
        return cluster

    def advance(self, seconds: float | timedelta) -> None:
        """Let time pass in the store, and return when everything that was due has happened.

        This affects the TTLs of keys, the delays, back-offs and deadlines of jobs, and leases from
        `grant_lease`. Connections keep their locks and ephemeral keys, and `time.time()` does not
        change. The failure of a job whose block has ended is recorded first. A timer that starts as
        a result, such as the back-off after a missed deadline, needs another call. Asyncio tests
        call this without `await`.

        Args:
            seconds: The time to skip, in seconds.

        Raises:
            UsageError: If `seconds` is negative or not finite.
        """
        seconds = to_seconds(seconds)
        if not (isfinite(seconds) and seconds >= 0):
            raise UsageError(f"cannot advance by {seconds!r}: expected zero or more seconds")
        self._member._route.call_member(partial(_advance, seconds))


async def _advance(seconds: float, member: Member) -> None:
    """Include the safety margins, so that skipping exactly a TTL ends it."""
    # A failure whose caller has not waited for it must not begin its back-off after the skip. The
    # member reads it during the first commit, and the second waits for it.
    send_queued_calls()
    await member.driver.commit(b"")
    await member.driver.commit()
    await member.key_expiry.advance(seconds * TTL_STRETCH + ROUNDING_SECONDS)
    await member.expiry.advance(seconds * CLOCK_RATE_RATIO_MAX)
