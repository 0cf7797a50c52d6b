"""Cluster-wide barriers."""

from contextlib import suppress

from unisono._base.errors import CommitUnknown, LeaseLost
from unisono.store.client.aio.session import Session
from unisono.store.client.lock_checks import KIND, check_count, check_name


class Barrier:
    """A cluster-wide, reusable barrier, created by `Cluster.barrier`.

    Example:
        >>> await cluster.barrier("loaded", parties=1).wait()
    """

    def __init__(self, session: Session, name: str, parties: int) -> None:
        self._session = session
        self._name = check_name(name)
        self._parties = check_count("parties", parties)

    async def wait(self) -> None:
        """Wait until `parties` tasks in the cluster are waiting, then release them all.

        A task that gives up no longer counts once the cluster has learned of that. One whose
        process has died or is partitioned counts until its lease ends.

        Raises:
            Unavailable: If an enclosing `unisono.timeout` block expires.
            QuotaExceeded: If this client has too many lock requests.
            UsageError: If those already waiting expect another number of parties, or the
                connection is closed.
        """
        session, has_passed = self._session, False
        while not has_passed:
            number = session.next_number()
            hold = await session.hold(waits=True)
            try:
                has_passed = await self._arrive(hold.lease, number)
            finally:
                session.clean_up(KIND, self._name, "leave", (number,), lease=hold.lease)
                hold.release()

    async def _arrive(self, lease: int, number: int) -> bool:
        """Wait under one lease. Return False if that ends before the barrier opens."""
        session, arguments = self._session, (number, self._parties)
        with suppress(LeaseLost, CommitUnknown):  # the read tells what has happened
            if await session.command(
                KIND, self._name, "arrive", arguments, lease=lease, is_fenced=False, waits=True
            ):
                return True
        return bool(await session.read(KIND, self._name, "passed", (lease, number), waits=True))
