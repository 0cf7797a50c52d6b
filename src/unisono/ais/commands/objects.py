"""Queries for AIS objects and access decisions, with JSON-compatible results."""

import os
import pwd
from collections.abc import Iterator
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.ais import Refusal, blocking
from unisono.ais.services.entry_text import write_entry
from unisono.ais.wire.identity import ANY, Principal, Right
from unisono.ais.wire.objects import CheckAccess, Kind, ListObjects, ObjectInfo, Objects

OPERATIONS: Final = {
    "read": ((Kind.CHECKPOINT,), Right.OPEN | Right.READ),
    "write": ((Kind.CHECKPOINT,), Right.OPEN | Right.WRITE),
    "publish": ((Kind.CHANNEL,), Right.OPEN | Right.SEND),
    "subscribe": ((Kind.CHANNEL,), Right.OPEN | Right.RECEIVE),
    "send": ((Kind.QUEUE,), Right.SEND),
    "receive": ((Kind.QUEUE,), Right.OPEN | Right.RECEIVE),
    "lock": ((Kind.RESOURCE,), Right.OPEN | Right.LOCK),
    "status": (tuple(Kind), Right.STATUS),
    "manage": (tuple(Kind), Right.MANAGE),
}
"""The object types that each operation applies to, and the permissions that it requires."""


def list_objects(
    session: blocking.Session, prefix: str, *, as_admin: bool = False
) -> list[dict[str, Any]]:
    """Return the visible objects whose names start with `prefix`, sorted by type and name."""
    return [
        {
            "kind": kind.name.lower(),
            "name": _text(info.name),
            "owner": _user(info.owner),
            "uid": info.owner.uid,
            "realm": info.owner.realm,
            "node": info.owner.node,
            "open": info.handles,
            "policy": [write_entry(entry) for entry in info.policy],
        }
        for kind in Kind
        for info in sorted(_objects(session, kind, as_admin))
        if info.name.startswith(os.fsencode(prefix))
    ]


def _objects(session: blocking.Session, kind: Kind, as_admin: bool) -> Iterator[ObjectInfo]:
    last = 0
    while True:
        page: Objects = session._link.request(ListObjects(kind, last, as_admin))
        yield from page.objects
        last = page.last
        if not last:
            return


def check_access(
    session: blocking.Session, user: str, operation: str, name: str, *, as_admin: bool = False
) -> list[dict[str, Any]]:
    """Return the access decision for each object called `name` that `operation` applies to.

    Raises:
        ClusterError: With code NOT_EXIST, if there is no such object.
        UsageError: If the user does not exist on this node.
    """
    kinds, rights = OPERATIONS[operation]
    principal = _principal(user, session.node_id)
    verdicts = []
    for kind in kinds:
        try:
            verdict = session._link.request(
                CheckAccess(kind, os.fsencode(name), principal, rights, as_admin)
            )
        except Refusal as reason:
            if reason.code is not CsError.NOT_EXIST:
                raise
            continue
        reason_text = _text(verdict.reason)
        decision = {"kind": kind.name.lower(), "is_allowed": verdict.is_allowed}
        verdicts.append({**decision, "reason": reason_text})
    if not verdicts:
        kind_names = " or ".join(kind.name.lower() for kind in kinds)
        raise ClusterError(
            CsError.NOT_EXIST,
            f"no {kind_names} named {name!r}; run `unisono ais list` to see the existing objects",
        )
    return verdicts


def _principal(user: str, node: int) -> Principal:
    """Look up a user by name or UID, and return the credentials that the local daemon would see."""
    try:
        account = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError:
        raise UsageError(f"unknown user {user!r} on this node") from None
    groups = tuple(sorted(os.getgrouplist(account.pw_name, account.pw_gid)))
    return Principal(node, account.pw_uid, account.pw_gid, realm=ANY, groups=groups)


def _user(principal: Principal) -> str:
    """Return the user name of a principal, or its UID if the name cannot be resolved locally."""
    if principal.user:
        return _text(principal.user)
    try:
        return (
            pwd.getpwuid(principal.uid).pw_name
            if not principal.realm
            else f"{principal.uid}@{principal.realm}"
        )
    except (KeyError, OverflowError):
        return str(principal.uid)


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
