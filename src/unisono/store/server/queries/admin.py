"""The queries behind `Cluster.admin`. Results are MessagePack, which the client decodes by type.

Changes are idempotent, so they can be sent again after a reconnection like any read.
"""

from __future__ import annotations

from msgspec import msgpack

from unisono._base.errors import ClusterTimeout, PermissionDenied, Unavailable
from unisono.replication.admin import REQUESTS, describe_call, parse_request
from unisono.store.server.admin.live import caller
from unisono.store.server.queries import Query, answers
from unisono.store.wire.calls import AdminCalls
from unisono.store.wire.plain_values import encode


@answers(AdminCalls.store, needs_majority=False)
async def _administer(query: Query, *request: object) -> bytes:
    method, arguments, timeout = parse_request(request)
    if REQUESTS[method].is_restricted:
        if method == "rotate_key" and arguments[0] == "install" and arguments[1]:
            _require_owner(query)
        query.administer(describe_call(method, arguments))
    caller.set(query.client.certificate)
    if method == "objects":
        arguments += (query.client.permissions.read,)
    try:
        return msgpack.encode(await query.member.admin.call(method, arguments, timeout))
    except ClusterTimeout as error:
        raise Unavailable(str(error)) from None


def _require_owner(query: Query) -> None:
    """Refuse other administrators: with the key, they could issue credentials of their own."""
    client = query.client
    if not (query.is_privileged or client.is_owner):
        problem = "may not choose the cluster key"
        query.member.audit.refuse(client.name, client.host, problem)
        raise PermissionDenied(
            f"client {client.name} {problem}: use --generate, or run the command on a member's "
            "host as root or as the member's user"
        )


@answers(AdminCalls.ring, needs_majority=False)
async def _describe_ring(query: Query, diagnosis: object) -> bytes:
    status = await query.member.host.node.status(diagnosis=diagnosis is True)
    if not query.may_read(""):  # the names of groups may reveal other clients' work
        hidden = len(status.get("groups", ())) + status.get("groups_left_out", 0)
        status = status | {"groups": {}, "groups_held": [], "groups_left_out": hidden}
    return encode(status)  # it has paths, which need not be UTF-8
