# Generated from ../aio/level_6_commits.py by tools/generate_blocking.py.
"""Commits in a cluster below format level 7, which knows neither turns nor reads.

Its members take a read for a requirement, and name the first one that fails only in the text of a
`Conflict`. This module makes the same `CommitRefusal` of that as later members return.
"""

from __future__ import annotations

from collections.abc import Mapping

from unisono._base.errors import (
    Conflict,
    PermissionDenied,
    QuotaExceeded,
    SerializationFailure,
    UsageError,
)
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.client.key_buffer import KeyBuffer
from unisono.store.client.remote.requests import WriteDestination
from unisono.store.client.sync.session import Session
from unisono.store.client.sync.turns import Results
from unisono.store.limits import KEYS_PER_COMMAND_MAX
from unisono.store.wire.calls import (
    DictCalls,
    KeyChanges,
    Step,
    TransactionCalls,
    make_step,
    to_wire,
)
from unisono.store.wire.permissions import show_name
from unisono.store.wire.transactions import (
    COUNT_ONCE_LEVEL,
    Cause,
    CommitRefusal,
    describe_conflict,
)


def commit(
    session: Session, to: WriteDestination, steps: list[Step], buffers: Mapping[bytes, KeyBuffer]
) -> Results | CommitRefusal:
    """Send the steps together with the reads. No error gets out unless those are current."""
    try:
        return _send(session, to, _add_reads(steps, buffers), is_fenced=True)
    except Conflict as error:
        refusal = _identify(error, buffers)
        if refusal.cause is Cause.STALE_KEY:
            return refusal
        return check_reads(session, buffers) or refusal
    except (QuotaExceeded, UsageError):
        if stale := check_reads(session, buffers):
            return stale
        raise


def check_reads(session: Session, buffers: Mapping[bytes, KeyBuffer]) -> CommitRefusal | None:
    """Return a read that is no longer current, if there is any."""
    steps = [
        make_step(DictCalls.transaction, name, KeyChanges(buffer.access.revisions, {}, {}, {}))
        for name, buffer in buffers.items()
        if buffer.has_reads
    ]
    if steps:
        to = WriteDestination(TransactionCalls.kind, b"", batch_max=1)
        try:
            _send(session, to, steps, is_fenced=False)
        except Conflict as error:
            return _identify(error, buffers)
    return None


def _add_reads(steps: list[Step], buffers: Mapping[bytes, KeyBuffer]) -> list[Step]:
    completed, keys = [], 0
    for step in steps:
        if buffer := buffers.get(step.name):
            required = buffer.access.revisions | buffer.changes.required
            changes = buffer.changes._replace(required=required)
            keys += len(required) + len(changes.puts) + len(changes.deletes)
            completed.append(make_step(DictCalls.transaction, step.name, changes))
        else:
            completed.append(step)
    if keys > KEYS_PER_COMMAND_MAX:
        raise UsageError(
            f"too many keys in one transaction: {keys} (maximum {KEYS_PER_COMMAND_MAX}). A key "
            f"that is read and written counts once from format level {COUNT_ONCE_LEVEL}: "
            f"{RAISE_ADVICE}"
        )
    return completed


def _send(session: Session, to: WriteDestination, steps: list[Step], *, is_fenced: bool) -> Results:
    rows = [*map(to_wire, steps)]
    try:
        return session.write(to, TransactionCalls.commit, (rows,), is_fenced=is_fenced)
    except (UsageError, PermissionDenied):
        _check_level(session)
        raise


def _check_level(session: Session) -> None:
    """Explain the refusal of a cluster that takes the transaction for an unknown object."""
    try:
        session.read(TransactionCalls.probe, "", ())
    except UsageError:
        if not session.is_closed:
            needed = f"format level {TransactionCalls.commit.level}"
            raise UsageError(f"a transaction needs {needed}: {RAISE_ADVICE}") from None


def _identify(error: Conflict, buffers: Mapping[bytes, KeyBuffer]) -> CommitRefusal:
    """Return the key that an error names. Sessions store its text, so level 6 has fixed that.

    The text shortens a long key. Reads come first, so that none is ever taken for a duplicate.
    """
    for name, buffer in buffers.items():
        head = f"{DictCalls.kind} {show_name(name)}: "
        if not str(error).startswith(head):
            continue
        text = str(error).removeprefix(head)
        for key in buffer.access.revisions:
            if describe_conflict(key) == text:
                return CommitRefusal(Cause.STALE_KEY, name, key)
        for key, revision in buffer.changes.required.items():
            if describe_conflict(key) == text:
                return CommitRefusal(Cause.UNMET if revision else Cause.EXISTS, name, key)
    # Which characters `repr` escapes depends on the member's version of Python.
    raise SerializationFailure(str(error)) from None
