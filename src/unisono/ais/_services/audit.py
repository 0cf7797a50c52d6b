"""Formatting and rate limiting of the audit log.

Client-supplied names are escaped, so a record always occupies one line. They come after the
caller's identity because loggers truncate long lines. Payloads are never logged. Suppressed records
are counted and reported later.
"""

from collections.abc import Iterator
from typing import Final

from unisono._base.ids import SECOND
from unisono._base.limits import LOG_WINDOW_SECONDS
from unisono.ais._limits import AIS_AUDIT_LINES_MAX, AIS_AUDIT_OBJECTS_MAX, AIS_AUDIT_USERS_MAX
from unisono.ais._wire.objects import Audit

_PLAIN: Final = frozenset(b"-./:_@+%") | frozenset(
    byte for byte in range(128) if chr(byte).isalnum()
)


class AuditLog:
    """The rate-limited audit log of one node."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._number = 0
        self._begun = 0
        self._lines: dict[object, int] = {}
        """The number of records per user in the current window."""
        self._left: dict[tuple[object, ...], tuple[Audit, int, int]] = {}
        """The last suppressed record, its time and the suppression count, per user and object."""

    def write(self, what: Audit, now: int) -> Iterator[str]:
        """Yield any summaries that are due, then the line for `record` unless it is rate-limited."""
        if now - self._begun >= LOG_WINDOW_SECONDS * SECOND:
            yield from self.flush()
            self._begun = now
        user: object = (what.who.node, what.who.account)
        if user not in self._lines and len(self._lines) >= AIS_AUDIT_USERS_MAX:
            user = None  # users beyond the limit share one counter
        count = self._lines[user] = self._lines.get(user, 0) + 1
        if count <= AIS_AUDIT_LINES_MAX:
            yield self._format(what, now)
        else:
            key = self._find_place(user, what)
            _, _, before = self._left.get(key, (what, now, 0))
            self._left[key] = what, now, before + 1

    def _find_place(self, user: object, what: Audit) -> tuple[object, ...]:
        """Return the key under which a suppressed record is counted.

        Denials on other users' objects are counted per object, so that a client cannot hide them
        behind a flood of deliberate denials.
        """
        key = user, what.kind, what.operation, what.ident
        is_apart = what.kind and what.is_denied and what.ident and not what.is_own
        has_space = key in self._left or len(self._left) < AIS_AUDIT_OBJECTS_MAX
        return key if is_apart and has_space else (user, what.is_denied)

    def flush(self) -> Iterator[str]:
        """Yield the last suppressed line and its count for each user and object."""
        for what, now, count in self._left.values():
            yield self._format(what, now, count)
        self._left.clear()
        self._lines.clear()

    def _format(self, what: Audit, now: int, suppressed: int = 0) -> str:
        who, kind, operation, name, ident, is_denied, reason, _ = what
        self._number += 1
        fields = {
            "ver": 1, "seq": self._number, "t": now, "node": self._node,
            "kind": kind.name.lower() if kind else "connection", "op": operation, "objid": ident,
            "res": "deny" if is_denied else "allow", "uid": who.uid, "gid": who.gid,
            "realm": who.realm, "pid": who.pid, "puid": who.process, "onode": who.node,
            "flags": who.doubts, "suppressed": suppressed, "user": who.user, "obj": name,
            "why": reason,
        }  # fmt: skip
        words = (f"{key}={_escape(value)}" for key, value in fields.items() if value != b"")
        return "ais-audit " + " ".join(words)


def _escape(value: object) -> str:
    if not isinstance(value, bytes):
        return str(value)
    return "".join(chr(byte) if byte in _PLAIN else f"\\x{byte:02x}" for byte in value)
