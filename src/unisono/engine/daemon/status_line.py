"""The one-line summary of the node that `systemctl status` shows."""

from collections.abc import Callable

from unisono._base.log_events import Log, LogEvent


class StatusLine:
    """A description of the members and the quorum, which follows the node's log events."""

    __slots__ = ("_is_stopping", "_members", "_quorum", "on_change", "on_stopping", "text")

    def __init__(self, *, has_quorum_provider: bool) -> None:
        self._members = ""
        self._quorum = "; not quorate" if has_quorum_provider else ""
        self._is_stopping = False
        self.text = ""
        self.on_change: Callable[[str], None] = lambda _text: None
        """Called with each new text."""
        self.on_stopping: Callable[[str], None] = lambda _reason: None
        """Called when the node begins to stop. The text does not change after that."""

    def on_log(self, entry: Log) -> None:
        """Update the text if `entry` affects it."""
        if entry.event is LogEvent.MEMBERS_AGREED:
            self._members = entry.text
        elif entry.event is LogEvent.QUORUM_CHANGED:
            self._quorum = "; quorate" if entry.a else "; not quorate"
        elif entry.event is LogEvent.STOPPING:
            self._is_stopping = True
            self.on_stopping(entry.text)
        else:
            return
        text = self._members + self._quorum
        if self._members and not self._is_stopping and text != self.text:
            self.text = text
            self.on_change(text)
