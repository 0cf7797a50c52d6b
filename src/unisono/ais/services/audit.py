"""Formatting and rate limiting of the audit log.

Client-supplied names are escaped, so a record always occupies one line. They come after the
caller's identity because loggers truncate long lines. Payloads are never logged. Suppressed records
are counted and reported later.
"""

from collections.abc import Iterator
from typing import Final

from unisono._base.ids import SECOND
from unisono._base.limits import LOG_WINDOW_SECONDS
from unisono.ais.limits import AIS_AUDIT_LINES_MAX, AIS_AUDIT_OBJECTS_MAX, AIS_AUDIT_USERS_MAX
from unisono.ais.wire.objects import AuditRecord

_PLAIN: Final = frozenset(b"-./:_@+%") | frozenset(
    byte for byte in range(128) if chr(byte).isalnum()
)


class AuditLog:
    """The rate-limited audit log of one node."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._number = 0
        self._window_start = 0
        self._lines: dict[object, int] = {}
        """The number of records per user in the current window."""
        self._suppressed: dict[tuple[object, ...], tuple[AuditRecord, int, int]] = {}
        """The last suppressed record, its time and the suppression count, per user and object."""

    def write(self, record: AuditRecord, now: int) -> Iterator[str]:
        """Yield any due summaries, then the line for `record` unless it is rate-limited."""
        if now - self._window_start >= LOG_WINDOW_SECONDS * SECOND:
            yield from self.flush()
            self._window_start = now
        user: object = (record.principal.node, record.principal.account)
        if user not in self._lines and len(self._lines) >= AIS_AUDIT_USERS_MAX:
            user = None  # users beyond the limit share one counter
        count = self._lines[user] = self._lines.get(user, 0) + 1
        if count <= AIS_AUDIT_LINES_MAX:
            yield self._format(record, now)
        else:
            key = self._suppression_key(user, record)
            _, _, count_so_far = self._suppressed.get(key, (record, now, 0))
            self._suppressed[key] = record, now, count_so_far + 1

    def _suppression_key(self, user: object, record: AuditRecord) -> tuple[object, ...]:
        """Return the key under which a suppressed record is counted.

        Denials on other users' objects are counted per object, so that a client cannot hide them
        behind a flood of deliberate denials.
        """
        key = user, record.kind, record.operation, record.ident
        is_counted_separately = (
            record.kind and record.is_denied and record.ident and not record.is_own
        )
        has_space = key in self._suppressed or len(self._suppressed) < AIS_AUDIT_OBJECTS_MAX
        return key if is_counted_separately and has_space else (user, record.is_denied)

    def flush(self) -> Iterator[str]:
        """Yield the last suppressed line and its count for each user and object."""
        for record, now, count in self._suppressed.values():
            yield self._format(record, now, count)
        self._suppressed.clear()
        self._lines.clear()

    def _format(self, record: AuditRecord, now: int, suppressed: int = 0) -> str:
        principal, kind, operation, name, ident, is_denied, reason, _ = record
        self._number += 1
        fields = {
            "ver": 1, "seq": self._number, "t": now, "node": self._node,
            "kind": kind.name.lower() if kind else "connection", "op": operation, "objid": ident,
            "res": "deny" if is_denied else "allow", "uid": principal.uid, "gid": principal.gid,
            "realm": principal.realm, "pid": principal.pid, "puid": principal.process,
            "onode": principal.node,
            "flags": principal.flags, "suppressed": suppressed, "user": principal.user, "obj": name,
            "why": reason,
        }  # fmt: skip
        words = (f"{key}={_escape(value)}" for key, value in fields.items() if value != b"")
        return "ais-audit " + " ".join(words)


def _escape(value: object) -> str:
    if not isinstance(value, bytes):
        return str(value)
    return "".join(chr(byte) if byte in _PLAIN else f"\\x{byte:02x}" for byte in value)
