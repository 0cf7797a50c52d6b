"""The latest expiry that has been seen for each client name. It exists from format level 5."""

from collections.abc import Collection, Iterable
from typing import Final, TypeAlias

from unisono.store import limits
from unisono.store.state.operations import SeenCertificate
from unisono.store.state.revocations import Revocations

EXPIRIES_LEVEL: Final = 5
Expiries: TypeAlias = dict[str, SeenCertificate]
"""By client name. The table is outside the budget, so that a full store still warns."""


def merge_expiries(
    known: Expiries, seen: Iterable[SeenCertificate], keys: Collection[str], revoked: Revocations
) -> Expiries:
    """Return a new table with what has been `seen`, while the cluster accepted `keys`.

    If it is too large, it loses revoked certificates first, and then those that expire last.
    """
    table = known.copy()
    for each in seen:
        if supersedes(each, table.get(each.name), keys, revoked):
            table[each.name] = each
    if len(table) <= limits.EXPIRIES_MAX:
        return table
    ranked = sorted(table.values(), key=lambda x: (revoked.covers(x.certificate), x.expiry))
    return {each.name: each for each in ranked[: limits.EXPIRIES_MAX]}


def supersedes(
    new: SeenCertificate, old: SeenCertificate | None, keys: Collection[str], revoked: Revocations
) -> bool:
    """Return True if `new` is the better evidence of how long its client can connect.

    A certificate that is revoked, or whose key has gone, must not hide a shorter-lived successor.
    """
    if revoked.covers(new.certificate):
        return False
    if old is None or revoked.covers(old.certificate):
        return True
    return (new.key in keys, new.expiry) > (old.key in keys, old.expiry)
