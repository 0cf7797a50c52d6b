"""The state machine of the simulation."""

from collections.abc import Callable, Iterator

from unisono.replication.protocol.log import LogEntry, ViewRecord


class Ledger:
    """A list of write numbers. Any other operation issues a fencing token instead."""

    def __init__(self, on_change: Callable[[list[int]], object] = lambda writes: None) -> None:
        self.writes: list[int] = []
        self.tokens: dict[bytes, int] = {}
        """The token issued for each lock operation."""
        self._token_base = 0
        self._on_change = on_change

    def apply(self, entry: LogEntry) -> None:
        """Execute a write, which is its number in decimal, or a lock operation."""
        if entry.data.isdigit():
            self.writes.append(int(entry.data))
            self._on_change(self.writes)
        else:
            self.tokens[entry.data] = self._token_base + entry.index

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Adopt the view's offset for fencing tokens."""
        self._token_base = view.configuration.token_base

    def snapshot(self) -> Iterator[bytes]:
        """Return the token offset, the writes and the tokens."""
        tokens = [b"%s=%d" % item for item in self.tokens.items()]
        writes = b" ".join(b"%d" % write for write in self.writes)
        return iter([b"%d" % self._token_base, writes, *tokens])

    def begin_restore(self) -> "_Receiver":
        """Return a receiver for a snapshot."""
        return _Receiver(self)

    def restore(self, records: Iterator[bytes]) -> None:
        """Replace the state with a snapshot."""
        self.writes, self.tokens = [], {}
        self.merge(records)

    def merge(self, records: Iterator[bytes]) -> None:
        """Add the writes and tokens of a snapshot that are missing here."""
        self._token_base, known = int(next(records)), {*self.writes}
        self.writes += [write for write in map(int, next(records).split()) if write not in known]
        for record in records:
            operation, token = record.split(b"=")
            self.tokens[operation] = int(token)
        self._on_change(self.writes)


class _Receiver:
    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._records: list[bytes] = []

    def add(self, record: bytes) -> None:
        self._records.append(record)

    def finish(self) -> None:
        self._ledger.restore(iter(self._records))
