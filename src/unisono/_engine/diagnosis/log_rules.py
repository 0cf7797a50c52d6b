"""The translation of log events into incidents."""

from enum import Enum, auto
from typing import Final, NamedTuple

from unisono._base.incidents import Kind
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.diagnosis.history import Subject


class Action(Enum):
    """What a log event means for its incident."""

    OCCURS = auto()
    BEGINS = auto()
    ENDS = auto()


class Rule(NamedTuple):
    """The incident that a log event stands for.

    `node`, `link` and `value` name the argument of the event that holds them: "a" or "b". The node
    may also be "local". `detail` is a template over the event's {a}, {b} and {text}.
    """

    kind: Kind
    action: Action
    detail: str = ""
    node: str = "local"
    link: str = ""
    value: str = ""

    def subject(self, entry: Log, local: int) -> Subject:
        """Return what `entry` is about."""
        node = {"local": local, "a": entry.a, "b": entry.b}.get(self.node, 0)
        return Subject(self.kind, node, getattr(entry, self.link) if self.link else None)


_OCCURS, _BEGINS, _ENDS = Action

RULES: Final[dict[LogEvent, Rule]] = {
    LogEvent.STOPPING: Rule(Kind.STOPPED, _OCCURS, "{text}", value="a"),
    LogEvent.NODE_LEAVING: Rule(Kind.STOPPED, _OCCURS, "announced that it is stopping", "a"),
    LogEvent.PEER_GONE: Rule(Kind.EXITED, _OCCURS, "its daemon has exited", "a"),
    LogEvent.TOKEN_LOST: Rule(Kind.TOKEN_LOST, _OCCURS, "the token timed out", ""),
    LogEvent.LINK_DOWN: Rule(Kind.LINK_DOWN, _BEGINS, "link {b} is down", "a", "b"),
    LogEvent.LINK_UP: Rule(Kind.LINK_DOWN, _ENDS, "", "a", "b"),
    LogEvent.LINK_NOT_OPENED: Rule(
        Kind.INTERFACE_MISSING, _BEGINS, "cannot open link {a}: {text}", link="a"
    ),
    LogEvent.LINK_OPENED: Rule(Kind.INTERFACE_MISSING, _ENDS, link="a"),
    LogEvent.NODE_MISCONFIGURED: Rule(Kind.CONFIG_MISMATCH, _OCCURS, "{text}", "a"),
    LogEvent.RELOAD_VETOED: Rule(Kind.RELOAD_FAILED, _OCCURS, "it vetoed a reload: {text}", "a"),
    LogEvent.RING_SEQ_NOT_STORED: Rule(Kind.DISK_ERROR, _BEGINS, "{text}"),
    LogEvent.RING_SEQ_STORED_AGAIN: Rule(Kind.DISK_ERROR, _ENDS),
    LogEvent.CLIENT_ASLEEP: Rule(
        Kind.CLIENT_BACKLOG, _OCCURS, "a client stopped reading its messages: {text}"
    ),
    LogEvent.CLIENT_TOO_SLOW: Rule(
        Kind.CLIENT_BACKLOG, _OCCURS, "a client was disconnected: {text}"
    ),
    LogEvent.CONFIGURATION_REFUSED: Rule(
        Kind.RELOAD_FAILED, _OCCURS, "cannot reload its configuration: {text}"
    ),
    LogEvent.NODELIST_DIFFERS: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "its nodelist has a node {a}, unlike the observer's", "b"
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
    Kind.RELOAD_FAILED: "cannot reload its configuration",
}
"""What peers are told instead of details that name local processes or quote local files."""
