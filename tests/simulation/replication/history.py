"""The safety checks, which see only requests, responses and the contents of replicas.

The replicated object is a ledger: a list to which each write appends its own unique number. Every
ledger that can be read anywhere must be a prefix of one and the same list.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from tests.simulation.replication.plan import Action
from unisono.testing.simulator.checkers.checker import Violation


class Request(NamedTuple):
    """A write, a linearizable read, or the acquisition and release of a lock."""

    number: int
    host: int
    action: Action
    known_length: int
    """The length of the longest ledger that had been read when the request was submitted."""
    known_token: int


class History:
    """The checks for a cluster that promises linearizability."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self.committed: list[int] = []
        self.requests = 0
        self.acknowledged = 0
        self.lengths: dict[int, int] = {}
        """The length of each running member's ledger when it was last read."""
        self.protected: int | None = None
        """If faults have exceeded what can be survived, the number of writes that must remain."""
        self.rewound_at = 0
        """The last request that was submitted before committed writes were dropped, or 0."""
        self._token = 0
        self._void_until = 0
        """The last request that was submitted before an excused loss."""

    def fail(self, name: str, text: str) -> Violation:
        """Return a violation for the caller to raise."""
        return Violation(name, self._now_ns(), text)

    def invoke(self, host: int, action: Action) -> Request:
        """Record that a request is being submitted."""
        self.requests += 1
        return Request(self.requests, host, action, len(self.committed), self._token)

    def observe(self, host: int, ledger: Sequence[int]) -> None:
        """Check a ledger that a member's application can read."""
        committed = self.committed
        self.lengths[host] = len(ledger)
        if ledger[: len(committed)] != committed[: len(ledger)]:
            index = next(n for n, write in enumerate(ledger) if write != committed[n])
            if self.protected is None or index < self.protected:
                text = f"member {host} has write {ledger[index]} at position {index}"
                raise self.fail("lost-write", f"{text}, where {committed[index]} was committed")
            self.rewind(committed[:index])
        for write in ledger[len(committed) :]:
            if not 0 < write <= self.requests:
                raise self.fail("phantom-write", f"member {host} has {write}, which nobody wrote")
            if write in committed:
                raise self.fail("duplicate-write", f"member {host} applied write {write} twice")
            committed.append(write)

    def acknowledge(self, request: Request, ledger: Sequence[int], token: int) -> None:
        """Check a response, given the member's ledger and, for a lock, its fencing token."""
        self.acknowledged += 1
        self.observe(request.host, ledger)
        name = f"request {request.number} on member {request.host}"
        if request.action is Action.WRITE and request.number not in ledger:
            raise self.fail("lost-write", f"{name} was acknowledged but not applied")
        self.check_freshness(request, ledger)
        if request.action is Action.LOCK:
            if token <= request.known_token and request.number > self._void_until:
                raise self.fail("token", f"{name} got token {token} after {request.known_token}")
            self._token = max(self._token, token)

    def check_freshness(self, request: Request, ledger: Sequence[int]) -> None:
        """Check that a ledger has every write that could be read before `request` was submitted."""
        required = request.known_length if request.number > self._void_until else 0
        if self.protected is not None:
            required = min(required, self.protected)
        if len(ledger) < required:
            name = f"request {request.number} on member {request.host}"
            raise self.fail("stale-read", f"{name} saw {len(ledger)} of {required} writes")

    def excuse_loss(self, protected: int) -> None:
        """Allow all but the first `protected` writes to be lost, until `protected` is reset."""
        self.protected = protected if self.protected is None else min(protected, self.protected)

    def excuse_tokens(self) -> None:
        """Allow the next fencing token to be smaller than the earlier ones."""
        self._token, self._void_until = 0, self.requests

    def rewind(self, ledger: Sequence[int]) -> None:
        """Continue from `ledger`, after an excused loss or an operator's decision."""
        self.committed[:] = ledger
        self.rewound_at = self._void_until = self.requests

    def forget(self, host: int) -> None:
        """Record that a member's process has exited."""
        self.lengths.pop(host, None)

    def conclude(self, ledgers: dict[int, Sequence[int]]) -> None:
        """Check the ledgers of a healthy cluster that has been idle for a while."""
        for host, ledger in ledgers.items():
            self.observe(host, ledger)
        for host, ledger in ledgers.items():
            if len(ledger) < len(self.committed):
                text = f"member {host} has {len(ledger)} of {len(self.committed)} writes"
                raise self.fail("convergence", text)


class MergeHistory(History):
    """The checks for a cluster in which every partition accepts writes.

    The ledger is then a set. It never shrinks in a running member, all members agree once they have
    met, and acknowledged writes survive unless the replicas that had them were destroyed.
    """

    def __init__(self, now_ns: Callable[[], int]) -> None:
        super().__init__(now_ns)
        self._seen: dict[int, set[int]] = {}
        self._durable: set[int] = set()

    def observe(self, host: int, ledger: Sequence[int]) -> None:
        """Check that a member's set has only grown."""
        writes = {*ledger}
        if len(writes) < len(ledger):
            raise self.fail("duplicate-write", f"member {host} applied a write twice")
        if missing := self._seen.get(host, set()) - writes:
            raise self.fail("lost-write", f"member {host} has dropped writes {sorted(missing)}")
        self._seen[host] = writes

    def acknowledge(self, request: Request, ledger: Sequence[int], token: int) -> None:
        """Check that an acknowledged write has been applied."""
        self.acknowledged += 1
        self.observe(request.host, ledger)
        if request.action is Action.WRITE:
            if request.number not in ledger:
                raise self.fail("lost-write", f"write {request.number} was not applied")
            if self.protected is None:
                self._durable.add(request.number)

    def excuse_loss(self, protected: int) -> None:
        """Allow the writes that no running member has to be lost."""
        super().excuse_loss(protected)
        self._durable.clear()

    def forget(self, host: int) -> None:
        """Record that a member's process has exited."""
        self._seen.pop(host, None)

    def conclude(self, ledgers: dict[int, Sequence[int]]) -> None:
        """Check that every member has every write."""
        expected = self._durable.union(*ledgers.values())
        for host, ledger in ledgers.items():
            if missing := expected - {*ledger}:
                raise self.fail("convergence", f"member {host} lacks writes {sorted(missing)}")
