"""Listing and deleting objects."""

from __future__ import annotations

from heapq import merge
from itertools import groupby, islice, takewhile
from operator import methodcaller
from typing import TYPE_CHECKING, Protocol

from unisono.replicated import _limits as limits
from unisono.replicated._state.catalog import Catalog, ObjectPage
from unisono.replicated._state.operations import Delete, encode_operation

if TYPE_CHECKING:
    from unisono.replicated._server.discards import Discards
    from unisono.replicated._server.hosts import Hosts
    from unisono.replicated._server.member_session import MemberSession


class Member(Protocol):
    """The part of a member that holds its objects."""

    session: MemberSession
    hosts: Hosts
    discards: Discards

    @property
    def catalogs(self) -> list[Catalog]:
        """The catalogs of all running logs, starting with the shared one."""
        ...


def read_page(member: Member, start: bytes, prefixes: tuple[bytes, ...]) -> ObjectPage:
    """Return the next objects, of those whose names have one of `prefixes`."""
    catalogs, failures = member.catalogs, member.hosts.failures
    ranges = (
        takewhile(methodcaller("startswith", each), log.objects.names.starting_at(max(start, each)))
        for log in catalogs
        for each in prefixes
    )
    names = (name for name, _ in groupby(merge(*ranges)))
    rows = [
        log.summarize(name, failures.get(name, "") if log is catalogs[0] else "")
        for name in islice(names, limits.OBJECT_PAGE_ROWS)
        for log in catalogs
        if name in log.objects
    ]
    return ObjectPage(rows, next(names, None))


async def delete_object(member: Member, name: bytes, *, is_mergeable: bool) -> bool:
    """Delete an object without a session. The member must have caught up."""
    if is_mergeable:
        return await member.discards.delete(name)
    if exists := name in member.session.catalog.objects:
        await member.session.commit(encode_operation(Delete(name)))
    return exists
