"""The translation of log events into incidents."""

from enum import Enum, auto
from typing import Final, NamedTuple

from unisono._base.log_events import Log, LogEvent
from unisono.engine.diagnosis.history import Subject
from unisono.engine.incidents import Kind


class Action(Enum):
    """What a log event means for its incident."""

    OCCURS = auto()
    BEGINS = auto()
    ENDS = auto()
    FINISHES = auto()
    """It occurs, and ends the incident if one is ongoing."""


class Rule(NamedTuple):
    """The incident that a log event stands for.

    `node`, `link` and `value` name the argument of the event that holds them: "a" or "b". The node
    may also be "local", and the value a constant. `detail` is a template over the event's {a}, {b}
    and {text}.
    """

    kind: Kind
    action: Action
    detail: str = ""
    node: str = "local"
    link: str = ""
    value: str | int = 0

    def subject(self, entry: Log, local: int) -> Subject:
        """Return what `entry` is about."""
        node = {"local": local, "a": entry.a, "b": entry.b}.get(self.node, 0)
        return Subject(self.kind, node, getattr(entry, self.link) if self.link else None)


_OCCURS, _BEGINS, _ENDS, _FINISHES = Action

RULES: Final[dict[LogEvent, Rule]] = {
    LogEvent.STOPPING: Rule(Kind.STOPPED, _OCCURS, "{text}", value="a"),
    LogEvent.NODE_LEAVING: Rule(Kind.STOPPED, _OCCURS, "announced that it is stopping", "a"),
    LogEvent.PEER_GONE: Rule(Kind.EXITED, _OCCURS, "its daemon has exited", "a"),
    LogEvent.TOKEN_LOST: Rule(Kind.TOKEN_LOST, _OCCURS, "the token timed out", ""),
    LogEvent.NODE_EXCLUDED: Rule(Kind.EXCLUDED, _BEGINS, "excluded from the ring: {text}", "a"),
    LogEvent.EXCLUDED_BY_PEER: Rule(Kind.EXCLUDED, _BEGINS, "excluded by node {a}: {text}"),
    LogEvent.NODE_READMITTED: Rule(Kind.EXCLUDED, _ENDS, node="a"),
    LogEvent.LINK_DOWN: Rule(Kind.LINK_DOWN, _BEGINS, "link {b} is down", "a", "b"),
    LogEvent.LINK_UP: Rule(Kind.LINK_DOWN, _ENDS, "", "a", "b"),
    LogEvent.LINK_NOT_OPENED: Rule(
        Kind.INTERFACE_MISSING, _BEGINS, "cannot open link {a}: {text}", link="a"
    ),
    LogEvent.LINK_ADDRESS_LOST: Rule(
        Kind.INTERFACE_MISSING, _BEGINS, "no interface has the address {text} of link {a}", link="a"
    ),
    LogEvent.LINK_OPENED: Rule(Kind.INTERFACE_MISSING, _ENDS, link="a"),
    LogEvent.RING_SEQ_NOT_STORED: Rule(Kind.DISK_ERROR, _BEGINS, "{text}"),
    LogEvent.RING_SEQ_STORED_AGAIN: Rule(Kind.DISK_ERROR, _ENDS),
    LogEvent.DISK_WRITE_PENDING: Rule(
        Kind.SLOW_DISK, _BEGINS, "writing {text} took more than {b} ms", value="b"
    ),
    LogEvent.DISK_WRITE_SLOW: Rule(
        Kind.SLOW_DISK, _FINISHES, "writing {text} took {b} ms", value="b"
    ),
    LogEvent.CLIENT_BACKLOG_STARTED: Rule(
        Kind.CLIENT_BACKLOG, _BEGINS, "a client does not keep up with its messages ({text})"
    ),
    LogEvent.CLIENT_ASLEEP: Rule(
        Kind.CLIENT_BACKLOG, _BEGINS, "a client has stopped reading its messages ({text})", value=1
    ),
    LogEvent.CLIENT_TOO_SLOW: Rule(
        Kind.CLIENT_BACKLOG, _OCCURS, "a client was disconnected: {text}", value=1
    ),
    LogEvent.CLIENT_REFUSED: Rule(Kind.CLIENT_REFUSED, _OCCURS, "{text}", value="a"),
    LogEvent.NODE_MISCONFIGURED: Rule(Kind.CONFIG_MISMATCH, _OCCURS, "{text}", "a", value=1),
    LogEvent.RELOAD_VETOED: Rule(Kind.RELOAD_FAILED, _OCCURS, "vetoed a reload: {text}", "a"),
    LogEvent.CONFIGURATION_REFUSED: Rule(Kind.RELOAD_FAILED, _OCCURS, "refused a reload: {text}"),
    LogEvent.NODELIST_DIFFERS: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "its nodelist has an unknown node {a}", "b"
    ),
    LogEvent.NODE_REFUSES: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "it refuses to form a ring with node {b}", "a"
    ),
    LogEvent.SOURCE_DIFFERS: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "it sends from the address of node {b}", "a"
    ),
    LogEvent.NODE_ID_TWICE: Rule(Kind.CONFIG_MISMATCH, _OCCURS, "two hosts use its node ID", "a"),
}
PRIVATE_DETAILS: Final[dict[str, str]] = {
    Kind.CLIENT_BACKLOG: "a client did not keep up with its messages",
    Kind.CLIENT_FLOOD: "a client sent faster than the ring could carry its messages",
    Kind.CLIENT_REFUSED: "a client lacked permission, or the daemon lacked resources",
    Kind.CONFIG_INVALID: "its corosync.conf is invalid or unreadable",
    Kind.HOST_NOT_READY: "an address or host name in its corosync.conf is not available",
    Kind.CONFIG_CHANGED: "its corosync.conf differs from the settings in use",
    Kind.RESTART_PENDING: "`unisono status` on that node lists the keys",
    Kind.RELOAD_FAILED: "refused a reload",
}
"""What peers are told instead of details that name local processes or quote local files."""
