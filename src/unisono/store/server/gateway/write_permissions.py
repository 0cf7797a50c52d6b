"""The permission that a write needs. It has one kind and one name, however many commands."""

from typing import Final

from unisono.store.server.queries import Need, Query
from unisono.store.state import lock_table
from unisono.store.state.object_table import BUILTIN_TYPES
from unisono.store.wire.messages import Write
from unisono.store.wire.payloads import decode_runs
from unisono.store.wire.permissions import show_name

DATA_KINDS: Final = frozenset(BUILTIN_TYPES)
"""The kinds for which write permission on the name is all that has to be checked."""


def authorize(query: Query, write: Write) -> None:
    """Raise PermissionDenied unless the client may send a write. Log it if it is administrative."""
    if write.kind == "leases" or not write.runs:
        return  # the lease table checks ownership, which may change while a write is in flight
    if write.kind in DATA_KINDS:
        query.require(Need.WRITE, "change an object")
    elif write.kind == lock_table.KIND:
        _authorize_lock(query, write)
    elif write.kind == "objects":
        _authorize_deletion(query)
    else:
        query.administer(f"write to {write.kind!r}", write.name)


def _authorize_lock(query: Query, write: Write) -> None:
    breaks = [flags for command, _, flags in decode_runs(write.runs) if command == "break"]
    if breaks:
        is_forced = any(map(any, breaks))
        query.administer("forcibly break lock" if is_forced else "break lock", write.name)
    else:
        query.require(Need.WRITE, "use a lock")


def _authorize_deletion(query: Query) -> None:
    """Raise PermissionDenied unless the client may delete an object, and log the request."""
    query.require(Need.WRITE, "delete an object")
    client = query.client
    if query.name.startswith(client.permissions.admin):
        query.administer("delete object", query.name)
    else:
        text = f"Client {client} asks to delete object {show_name(query.name)}"
        query.member.audit.report("deletions", client.name, text)
