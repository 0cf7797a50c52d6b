"""Supervision of a command whose permission to run is the lease of a cluster-wide lock.

The command's process tree ends before the lock moves, for these reasons:

* The lock is released only after the guardians have reported that the tree is empty.
* The guardians know when the lease ends and kill the tree a grace period later, even if this
  process is stopped. The members wait for `KILL_MARGIN_SECONDS` more than that.
* If this process dies, the guardians kill the tree immediately. Its exit proves nothing about the
  tree, so it does not tell the members its identity, and they wait for the lease.
"""

import asyncio
import os
from contextlib import suppress
from signal import SIGKILL
from typing import Final

from unisono._base.ids import SECOND
from unisono._os.lease_host import LeaseHost, ProcessIdentity
from unisono.sam import guardian
from unisono.sam.driver import Driver
from unisono.sam.lease import Lease
from unisono.sam.machine import Outcome, Reason
from unisono.sam.process import GuardiansLost
from unisono.store.client.aio.locks import Lock

KILL_MARGIN_SECONDS: Final = 2.0
"""The time allowed between SIGKILL and the exit of the last process."""
_LEASE_POLL_SECONDS_MAX: Final = 0.25


class AnonymousHost(LeaseHost):
    """The local host, for a lock holder whose work may outlive its process."""

    def identify(self) -> ProcessIdentity:
        """Return an identity that no member can check."""
        return ProcessIdentity("", os.getpid(), 0)


async def run_locked(driver: Driver, lock: Lock) -> Outcome:
    """Run a driver for as long as an acquired lock is held, and wait until its tree has ended.

    The calling process must be a subreaper, which lets it take over if both guardians are killed.
    """
    lease = Lease(driver.wake)
    renewing = asyncio.create_task(_follow_lock(lock, lease))
    running = asyncio.ensure_future(asyncio.to_thread(_run, driver, lease))
    try:
        return await asyncio.shield(running)
    finally:
        driver.stop()
        await asyncio.wait([running])
        renewing.cancel()


def _run(driver: Driver, lease: Lease) -> Outcome:
    try:
        return driver.run(lease)
    except GuardiansLost:
        guardian.kill_descendants({})
        return Outcome(Reason.EXITED, -SIGKILL, 1)


async def _follow_lock(lock: Lock, lease: Lease) -> None:
    """Copy each renewal of the lock to the lease, and revoke the lease when the lock is lost."""
    try:
        while lock.is_held:
            end = int(lock._acquired.hold.deadline * SECOND)
            lease.extend(end)
            remaining = (end - guardian.now()) / SECOND
            with suppress(TimeoutError):
                async with asyncio.timeout(min(remaining / 4, _LEASE_POLL_SECONDS_MAX)):
                    await lock.lost()
    finally:
        lease.revoke_for_good()
