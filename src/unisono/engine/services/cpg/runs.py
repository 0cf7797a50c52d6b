"""Conversion of consecutive CPG multicasts in one pass, from requests and into DELIVER events.

A busy libcpg client's messages arrive by the hundred. Dispatching each of them through the IPC
layer, the core and the services would cost more than everything else that a daemon does.
"""

from collections.abc import Iterable

from unisono._base.errors import WireError
from unisono._base.ids import Buffer
from unisono.engine.ring_interface import Delivered
from unisono.engine.services.cpg.groups import Group, Groups
from unisono.engine.wire.ipc.cpg import agreed_payload
from unisono.engine.wire.service import cpg as wire
from unisono.engine.wire.service.cpg import MCAST_BYTES
from unisono.engine.wire.service.header import GROUP_SERVICES, ID


def encode_run(headers: wire.McastHeaders, requests: Iterable[memoryview]) -> list[bytes]:
    """Return the ring messages for `requests`, up to the first that is not an agreed multicast."""
    messages = []
    for request in requests:
        payload = agreed_payload(request)
        if payload is None:
            break
        messages.append(headers.header(len(payload)) + payload)
    return messages


def find_run(
    groups: Groups, messages: list[Delivered], start: int
) -> tuple[Group | None, list[tuple[Buffer, Buffer]]]:
    """Return the group that `messages[start]` is for, and events for it and its successors.

    The result is (None, []) if that message needs the general path.
    """
    events: list[tuple[Buffer, Buffer]] = []
    group, header, previous = None, b"", None
    for index in range(start, len(messages)):
        message = messages[index]
        if message.group != GROUP_SERVICES:
            break
        data = message.payload
        envelope = message.origin, len(data), data[:MCAST_BYTES].tobytes()
        if envelope != previous:
            route = _route(groups, message)
            if route is None or (events and route[0] is not group):
                break
            (group, header), previous = route, envelope
        events.append((header, data[MCAST_BYTES:]))
    return group, events


def _route(groups: Groups, message: Delivered) -> tuple[Group, bytes] | None:
    """Return the group and DELIVER header of a valid multicast without stream recipients."""
    data = message.payload
    if len(data) < MCAST_BYTES or ID.unpack_from(data)[0] != wire.MCAST:
        return None
    try:
        field, pid, payload = wire.decode_mcast(data)
    except WireError:
        return None
    group = groups.by_field.get(field)
    if group is None or group.stream or message.origin not in group.nodes:
        return None
    return group, group.headers.header(message.origin, pid, len(payload))
