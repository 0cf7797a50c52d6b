"""The execution of requests from the admin socket."""

from typing import assert_never

from unisono.replicated._log.protocol.configuration import Reconfiguration
from unisono.replicated._server.admin.backup import flush
from unisono.replicated._server.admin.json_values import to_json
from unisono.replicated._server.admin.live import Member, StoreAdmin, read_catalogs
from unisono.replicated._server.admin.offline import export_object
from unisono.replicated._server.admin.socket_protocol import (
    ChangeVoters,
    Flush,
    GetStatus,
    ListObjects,
    Quota,
    RaiseLevel,
    Request,
    ShowObject,
)
from unisono.replicated._server.admin.voters import change_voters
from unisono.replicated._server.admin.waiting import time_limit


async def execute_request(member: Member, request: Request) -> object:
    """Return the result of a request, which is never None."""
    admin = StoreAdmin(member)
    match request:
        case GetStatus():
            return await admin.status()
        case ListObjects():
            return await admin.objects(timeout=request.timeout)
        case ShowObject():
            catalogs = await read_catalogs(member, request.timeout)
            return to_json(export_object(catalogs, request.name))
        case Quota():
            if request.bytes_max is None:
                return await admin.quota(timeout=request.timeout)
            return await admin.set_quota(request.bytes_max, timeout=request.timeout)
        case Flush():
            async with time_limit(member.driver, request.timeout, "start a backup"):
                await flush(member.drivers.values())
            return True
        case ChangeVoters():
            change = Reconfiguration(request.add, request.remove)
            return await change_voters(member.driver, change, request.timeout)
        case RaiseLevel():
            return await admin.raise_level(timeout=request.timeout)
        case _:
            assert_never(request)
