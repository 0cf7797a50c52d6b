"""Program log: what a member has to tell goes to the program's own `logging`.

Interface:   the logger `unisono`; Python prints warnings even where no logging is set up.
Corosync:    corosync exec/logsys.c.
Invariants:  a line says what to do in the program, not in the configuration of a daemon; the usual
             course of things is no warning.
"""

import logging
import re
import time
from typing import Final, NamedTuple

from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._runtime.logs.log_messages import LOG_MESSAGES, Level
from unisono._runtime.logs.rate_limit import RateLimit

LOGGER: Final = logging.getLogger("unisono")
_DEBUG, _INFO, _WARNING = logging.DEBUG, logging.INFO, logging.WARNING


class Line(NamedTuple):
    """`text` may use {a}, {b}, {text} of the log event, and {peer}, the peer with the number a."""

    level: int
    text: str


MAJORITY: Final = {True: "There is a majority", False: "No majority: nothing is confirmed here"}
OWN_LINES: Final = {
    LogEvent.DATAGRAM_UNLISTED_SOURCE: Line(
        _WARNING, "{text} has our key and is none of the peers: add it to the peers of every member"
    ),
    LogEvent.SOCKET_BUFFER_REFUSED: Line(
        _INFO, "The kernel gives sockets {a} bytes only: raise net.core.rmem_max and wmem_max"
    ),
    LogEvent.PAUSE_DETECTED: Line(
        _WARNING, "The event loop stood still for {a} ms: the others may have gone on without us"
    ),
    LogEvent.TOKEN_LOST: Line(_INFO, "A member has failed"),
    LogEvent.MEMBER_SILENT: Line(_INFO, "{peer} is out of reach"),
    LogEvent.LINK_DOWN: Line(_INFO, "{peer} does not answer"),
    LogEvent.LINK_UP: Line(_INFO, "{peer} answers"),
    LogEvent.NO_ANSWER: Line(
        _INFO, "No answer from {peer}: the program does not run there, or a firewall drops UDP"
    ),
    LogEvent.VIEW_INSTALLED: Line(_DEBUG, "{text}"),
    LogEvent.SYNC_FINISHED: Line(_DEBUG, "All members have agreed"),
    LogEvent.MEMBERS_AGREED: Line(_INFO, "Members: {members}"),
    LogEvent.QUORUM_CHANGED: Line(_INFO, "{majority}"),
    LogEvent.NODE_ID_TWICE: Line(logging.ERROR, "Two programs run as {peer}"),
}
"""Where the daemon's own line would mislead."""
LINES: Final = {
    event: Line(_INFO if message.level == Level.NOTICE else int(message.level), message.text)
    for event, message in LOG_MESSAGES.items()
    if message.level >= _DEBUG
} | OWN_LINES
REASONS: Final = {
    "key-differs": "has another key: copy the key file of one member to all others",
    "cluster-name": "has the same key, but another name or other peers: make them equal everywhere",
    "retired-key": "has a key that was removed here: copy the key file of this member",
    "protocol-version": "has another version of unisono: install the same one everywhere",
    "wrong-address": "is another member there than here: make the peers equal everywhere",
}
"""By the word that the transport's line has for it."""
_DIGEST: Final = re.compile(r"Invalid digest from (\S+) .*reason=([a-z-]+)")


class ProgramLog:
    """The lines of one member; `peers` are their names by number."""

    __slots__ = ("_name", "_rate_limit", "peers")

    def __init__(self, name: str) -> None:
        self._name = name
        self._rate_limit = RateLimit(time.monotonic)
        self.peers: dict[int, str] = {}

    def on_log(self, entry: Log) -> None:
        """The line of a log event, if it has one that anybody wants and did not come too often."""
        line = LINES.get(entry.event)
        if line is None or not LOGGER.isEnabledFor(line.level):
            return
        if self._rate_limit.admit(entry) is None:
            return
        words = {
            "peer": f"peer {self.peers.get(entry.a, entry.a)}",
            "members": ", ".join(map(self._find_peer, entry.text.partition(":")[2].split())),
            "majority": MAJORITY[entry.a > 0],
        }
        text = _explained(line.text.format(a=entry.a, b=entry.b, text=entry.text, **words))
        self.write(line.level, text[:1].upper() + text[1:])

    def _find_peer(self, number: str) -> str:
        return self.peers.get(int(number), number) if number.isdecimal() else number

    def write(self, level: int, text: str) -> None:
        """One line."""
        LOGGER.log(level, "%s: %s", self._name, text)

    def failure(self, error: BaseException) -> None:
        """An error that nobody expected, with where it came from."""
        text = "%s: the embedded member has failed and ended"
        LOGGER.critical(text, self._name, exc_info=error)


def _explained(text: str) -> str:
    """Why a peer is refused, in words that fit a program."""
    found = _DIGEST.match(text)
    if found is None or found[2] not in REASONS:
        return text
    return f"Refused: {found[1]} {REASONS[found[2]]}"
