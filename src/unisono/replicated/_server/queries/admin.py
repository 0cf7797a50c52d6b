"""The queries behind `Cluster.admin`. Results are MessagePack, which the client decodes by type.

Changes are idempotent, so they can be sent again after a reconnection like any read.
"""

from __future__ import annotations

import os
from typing import Final

from msgspec import ValidationError, convert, msgpack

from unisono._base.errors import ClusterTimeout, PermissionDenied, Unavailable, UsageError
from unisono.replicated._server.admin.live import StoreAdmin
from unisono.replicated._server.queries import Query, answers

_READS: Final[dict[str, object]] = dict.fromkeys(("status", "objects", "quota"), tuple[()])
_CHANGES: Final[dict[str, object]] = {
    "add_member": tuple[str],
    "remove_member": tuple[str],
    "replace_member": tuple[str, str],
    "raise_level": tuple[()],
    "set_quota": tuple[int],
}


@answers("admin", "store", needs_majority=False)
async def _administer(query: Query, *request: object) -> bytes:
    try:
        method, arguments, timeout = convert(request, tuple[str, object, float | None])
        arguments = convert(arguments, (_READS | _CHANGES)[method])
    except (KeyError, ValidationError) as error:
        raise UsageError(f"invalid administrative request: {error}") from None
    is_trusted = query.is_privileged or query.identity in {"uid 0", f"uid {os.geteuid()}"}
    if method in _CHANGES and not is_trusted:
        raise PermissionDenied(
            f"{query.identity} may not call {method}: connect through a Unix socket, as root or as "
            "the member's user"
        )
    try:
        return msgpack.encode(await StoreAdmin(query.member).call(method, arguments, timeout))
    except ClusterTimeout as error:
        raise Unavailable(str(error)) from None


@answers("admin", "ring", needs_majority=False)
async def _describe_ring(query: Query, diagnosis: object) -> bytes:
    return msgpack.encode(await query.member._node.status(diagnosis=diagnosis is True))
