"""Receipts, with which a process finds out whether a write of its own has been committed.

A write whose session ends before the answer raises `CommitUnknown`. Repeating it could queue a task
twice, and giving up could lose one. So the write is a transaction that also stores a key with a
random name. The write cannot take effect after a later read has returned, so that read settles
the doubt.
"""

from typing import Any, Final
from uuid import uuid4

from unisono import blocking
from unisono.contrib._celery.store import CeleryStore
from unisono.store.wire.calls import DictCalls, LeaseCalls, QueueCalls, Step, make_step

RECEIPT_SECONDS: Final = 30 * 24 * 3600
"""How long a process may be cut off. Only one that dies leaves its receipt for that long."""


class Receipt:
    """The evidence of one write. Only the process that has created it may use it."""

    def __init__(self, store: CeleryStore, name: str = "receipts") -> None:
        self._keys = store.open_values(name).entries
        self._key = uuid4().hex
        self.is_in_doubt = False
        """Whether a write that includes this receipt has raised `CommitUnknown`."""

    def add_to(self, transaction: blocking.Transaction) -> None:
        """Have a transaction store the receipt."""
        transaction.set(self._keys, self._key, None, ttl=RECEIPT_SECONDS)

    def as_step(self) -> Step:
        """Return the step of a transaction that stores the receipt."""
        changes = self._keys._encode_changes(put={self._key: blocking.Put(None, RECEIPT_SECONDS)})
        return make_step(DictCalls.transaction, self._keys._destination.name, changes)

    def was_stored(self) -> bool:
        """Return True if a write that was in doubt has been committed."""
        return self.is_in_doubt and self._keys.contains(self._key)

    def discard(self) -> None:
        """Delete the stored receipt, without waiting for the commit."""
        keys = self._keys
        arguments = keys._keys.encode_key(self._key), None
        keys._session.clean_up(DictCalls.delete, keys._destination.name, arguments, lease=0)


class ClaimReceipt(Receipt):
    """A receipt that can take the place of what its write deletes, and so fits into a full store.

    A `Queue` keeps its receipts on leases, which are outside the quota. Granting one takes a
    further commit, so only a full store is asked for that.
    """

    is_in_queue = False
    """Whether `replace_job` has been tried. Only repeating it can then tell the outcome."""
    _lease = 0

    def replace_job(self, queue: bytes, job: int) -> bool:
        """Delete a job, and return True if this call or one that has raised has done so."""
        session = self._keys._session
        self.is_in_queue = True
        if not self._lease:
            self._lease = session.command(LeaseCalls.grant, "", (float(RECEIPT_SECONDS),))
        try:
            is_won = session.command(QueueCalls.discard_with_receipt, queue, (job, self._lease))
        except blocking.LeaseLost:  # any receipt has expired with it
            self._lease = 0
            raise
        session.clean_up(LeaseCalls.revoke, "", (self._lease,), lease=0)
        return is_won

    def replace_key(self, key: Any) -> bool:
        """Delete a larger item of the receipt's `Dict`. Return False if it is already gone."""
        if (entry := self._keys.entry(key)) is None:
            return False
        put = {self._key: blocking.Put(None, RECEIPT_SECONDS)}
        return bool(self._keys.transaction(require={key: entry.revision}, put=put, delete=[key]))

    def discard(self) -> None:
        """Delete the stored receipt, without waiting for the commit."""
        if not self.is_in_queue:  # or it has gone with its lease
            super().discard()
