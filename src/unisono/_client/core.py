"""The core of one connection: what it has joined, what came in, what is to go out.

Interface:   nothing itself; `stream` and `cpg` are the two protocol backends.
Corosync:    corosync lib/cpg.c.
Invariants:  views and messages in the order of arrival; own view completes a join or a leave;
             what was handed out decides `members`, so that it fits the stream of events.
             A signal handler may raise after any call: what belongs together is changed in one
             step, which is a row of plain assignments with at most one call, at its end.
Must not:    waits, reads a clock, touches a socket.
See:         the drivers (aio, blocking) call `receive`, then look at `version` to wake waiters.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import Enum
from typing import ClassVar, Final, NamedTuple

from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConnectionLost,
    CsError,
    UsageError,
    WireError,
    error_from_code,
    find_doubt,
)
from unisono._base.event import event
from unisono._base.ids import NodeId, Pid
from unisono._base.limits import GROUP_NAME_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono._base.ring_interface import Buffer
from unisono._base.values import REASONS, Batch, BatchEvent, Gap, Member, Reason, Ring, View
from unisono._base.wire.batch import count_batch, decode_batch, sole_payload
from unisono._client.commits import Commit, Commits
from unisono._client.limits import (
    CLIENT_ANSWERS_MAX,
    CLIENT_INBOX_BYTES_MAX,
    CLIENT_SENDERS_MAX,
    CLIENT_UNREAD_SECONDS_MAX,
)

_ENTRY_BYTES: Final = 64
"""What a waiting entry of the inbox counts beside its bytes."""


class State(Enum):
    """Where a connection stands."""

    GREETING = "greeting"
    READY = "ready"
    JOINING = "joining"
    JOINED = "joined"
    LEAVING = "leaving"
    LEFT = "left"
    LOST = "lost"


class Added(Enum):
    """Answer to a message that was added: does the driver have to do something?"""

    BUFFERED = 0
    """No: a flush is due already."""
    FIRST = 1
    """Flush at the end of this turn."""
    FULL = 2
    """Flush now, and wait if the socket is full."""
    REFUSED = 3
    """Too much is unsent, so it was not queued: flush, then add it again."""


@event
class OutgoingBatch:
    """A batch as it came, with `sender`; decoded only when the user asks for it."""

    sender: Member
    batch: bytes
    transitional: bool = False


@event
class Answer:
    """Answer to a question; `error` is a cs_error_t."""

    error: int
    body: bytes


class Entry(NamedTuple):
    """A process in a list of the wire."""

    node_id: NodeId
    pid: Pid
    reason: int


class Core(ABC):
    """State of one connection. Drivers own it; `fail` is the last thing that happens to it."""

    tells_worth: ClassVar[bool] = True
    """Whether the daemon tells what was delivered while the ring broke, and whether it is quorate:
    without that, an own message that came back is worth little."""
    __slots__ = (
        "_answers",
        "_gave",
        "_handled",
        "_is_quorate",
        "_questions",
        "_rings",
        "_senders",
        "_took",
        "commits",
        "dropped_batches",
        "inbox",
        "is_foreign",
        "lost",
        "me",
        "members",
        "name",
        "refused",
        "state",
        "version",
    )

    def __init__(self) -> None:
        self.state = State.GREETING
        self.me = Member(NodeId(0), Pid(0))
        """This process, once READY."""
        self.name = b""
        self.members: tuple[Member, ...] = ()
        """Members of the group as of the last view that was handed out."""
        self.inbox: deque[OutgoingBatch | BatchEvent] = deque()
        self.refused: CsError | None = None
        """The daemon's no to the greeting, the join or the leave; cleared by the next try."""
        self.lost = ""
        """Why the connection ended, in state LOST."""
        self.is_foreign = False
        """Whether the connection is the parent's, from which this process was forked."""
        self.version = 0
        """Grows whenever something came in: drivers wake waiters when it did."""
        self.dropped_batches = 0
        """Batches of other members that were malformed."""
        self.commits = Commits()
        """Own messages: how many were sent and came back, and who waits for one."""
        self._is_quorate: bool | None = None
        """The verdict of the last view that came in, read or not."""
        self._rings = False
        self._took = 0
        self._gave = 0
        self._handled = 0
        """How much of what was read last has been handled: counted in the same step."""
        self._senders: dict[tuple[int, int], Member] = {}
        self._questions = 0
        self._answers: dict[int, Answer | None] = {}

    # -- orders of the driver; each leaves something to send ---------------------------------------

    @abstractmethod
    def greet(self) -> None:
        """Introduce ourselves; READY follows, or `refused`."""

    def join(self, name: bytes, *, rings: bool) -> None:
        """Ask to join; JOINED follows with the view that shows us, or READY with `refused`."""
        if self.state is not State.READY:
            raise UsageError(f"join in state {self.state.value}")
        if len(name) > GROUP_NAME_BYTES_MAX:
            what = f"Group name too long: {len(name)} bytes, at most {GROUP_NAME_BYTES_MAX}"
            raise ClusterError(CsError.NAME_TOO_LONG, what)
        self.name, self._rings = name, rings
        self.refused = None
        self.state = State.JOINING
        self._put_join()

    def leave(self) -> None:
        """Ask to leave; LEFT follows with the view that shows it. Unread events are discarded."""
        if self.state is not State.JOINED:
            raise UsageError(f"leave in state {self.state.value}")
        self.refused = None
        self.state = State.LEAVING
        self._gave = self._took
        self.inbox.clear()
        self._put_leave()

    @abstractmethod
    def add(self, data: Buffer, safe: bool = False) -> Added:
        """Queue one message; UsageError unless joined, TOO_BIG above 1 MiB."""

    def commit(self, data: Buffer) -> tuple[Added, Commit]:
        """Queue one message as safe, and watch for it. Errors of `add`."""
        added = self.add(data, True)
        return added, self.commits.watch(self._count_added())

    @abstractmethod
    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool = False) -> int:
        """Queue messages from index `start` on, as many as is sensible; where it stopped."""

    @abstractmethod
    def ask_status(self) -> int:
        """Ask for the daemon's status; the number under which the answer will be found."""

    @abstractmethod
    def ask_members(self, name: bytes) -> int:
        """Ask for a group's members; the number under which the answer will be found."""

    @abstractmethod
    def read_members(self, body: bytes) -> tuple[Member, ...]:
        """The members in an answer to `ask_members`; WireError."""

    # -- events of the driver ----------------------------------------------------------------------

    def fail(self, reason: str) -> None:
        """The connection ended. What came before may still be taken."""
        if self.state is not State.LOST:
            self.state = State.LOST
            self.lost = reason
            self.version += 1
            self.commits.fail(f"the connection to the local daemon ended: {reason}")

    def disown(self) -> None:
        """This process was forked from the one that has the connection."""
        self.is_foreign = True
        self.inbox.clear()
        self.fail("this connection belongs to the parent process; connect again after fork()")

    def describe_leak(self) -> str:
        """Return the warning to issue if the connection is garbage-collected while open."""
        name = self.name.decode(errors="replace")
        return f"group {name!r} was never left" if name else "a node was never closed"

    def check(self) -> None:
        """ConnectionLost if the connection has ended: a fresh exception for each who waits.

        UsageError if it is another process's.
        """
        if self.state is State.LOST:
            if self.is_foreign:
                raise UsageError(self.lost)
            raise ConnectionLost(f"Connection to the daemon lost ({self.lost}): is it running?")

    # -- what the user takes -----------------------------------------------------------------------

    @property
    def taken_bytes(self) -> int:
        """Bytes that were taken so far."""
        return self._gave

    @property
    def inbox_bytes(self) -> int:
        """Bytes that wait to be taken."""
        return self._took - self._gave

    def take(self) -> BatchEvent | None:
        """The oldest event that waits, or None."""
        while self.inbox:
            try:
                item = self.inbox.popleft()
            except IndexError:
                return None  # another thread was faster
            # Several threads may take: a sum is added in one step that no other one comes between.
            size = _ENTRY_BYTES
            if isinstance(item, OutgoingBatch):
                size += len(item.batch)
                self._gave += size
                try:
                    return Batch(item.sender, decode_batch(item.batch), item.transitional)
                except WireError:
                    # A member sent it and every member drops it alike: the order stays the same.
                    self.dropped_batches += 1
                    continue
            if isinstance(item, View):
                self.members = item.members
            elif isinstance(item, Batch):
                size += sum(map(len, item.payloads))
            self._gave += size
            return item
        return None

    def continue_after(self, before: "Core") -> None:
        """Go on for a lost connection: its unread events, a Gap, our first view; and its output.

        What the lost daemon certainly has not read whole is sent again, before all that follows.
        """
        self._take_unsent(before)
        in_doubt = before.commits.sent - before.commits.back
        unread: list[OutgoingBatch | BatchEvent] = []
        with suppress(IndexError):
            while True:
                # One by one: another thread may be taking events still, and none comes twice.
                unread.append(before.inbox.popleft())
        self.inbox.extendleft(reversed([*unread, Gap(in_doubt)]))
        self._took += before.inbox_bytes + _ENTRY_BYTES
        self.members = before.members

    def has_answer(self, question: int) -> bool:
        """Whether the answer has come."""
        return self._answers.get(question) is not None

    def forget(self, question: int) -> Answer | None:
        """The answer if it has come; afterwards nobody waits for it."""
        return self._answers.pop(question, None)

    def check_read(self, taken: int, waited: float) -> None:
        """ClusterError TIMEOUT when a send that waits `waited` seconds would wait for ever.

        The inbox is full and nothing was taken since `taken`: so the daemon cannot hand over what
        it has, so it stops reading what we send.
        """
        full = self.inbox_bytes > CLIENT_INBOX_BYTES_MAX
        if full and taken == self._gave and waited >= CLIENT_UNREAD_SECONDS_MAX:
            what = "Nobody reads the events of this group, so it takes no more: read while you send"
            raise ClusterTimeout(what)

    # -- for the protocol backends -----------------------------------------------------------------

    @abstractmethod
    def _count_added(self) -> int:
        """How many messages were added so far, sent or not."""

    @abstractmethod
    def _take_unsent(self, before: "Core") -> None:
        """Queue the messages that `before` has not sent, and subtract them from what it sent."""

    @abstractmethod
    def _put_join(self) -> None:
        """Queue a JOIN of `name`."""

    @abstractmethod
    def _put_leave(self) -> None:
        """Queue a LEAVE."""

    def _question(self) -> int:
        if len(self._answers) >= CLIENT_ANSWERS_MAX:
            raise ClusterError(
                CsError.NO_RESOURCES, "Too many unanswered requests: wait for some first"
            )
        self._questions = self._questions + 1 & 0x7FFF_FFFF
        self._answers[self._questions] = None
        return self._questions

    def _on_greeted(self, node_id: NodeId, pid: Pid) -> None:
        me = Member(node_id, pid)
        self.me, self.state = me, State.READY

    def _on_reply(self, error: int) -> None:
        """The answer to our greeting, join or leave."""
        if error == CsError.OK:
            return
        self.refused = cs_error(error)
        if self.state is State.JOINING:
            self.state = State.READY
        elif self.state is State.LEAVING:
            self.state = State.JOINED

    def _on_answer(self, question: int, error: int, body: bytes) -> None:
        if question in self._answers:
            self._answers[question] = Answer(error, body)

    def _on_view(
        self,
        members: Iterable[Entry],
        joined: Iterable[Entry],
        left: Iterable[Entry],
        *,
        quorate: bool | None = None,
    ) -> None:
        self._is_quorate = quorate
        now = tuple(self._member(entry.node_id, entry.pid) for entry in members)
        gone = self._with_reasons(left)
        if self.state is State.LEAVING:
            if self.me in gone:
                self.state = State.LEFT
                self.commits.fail("the group was left")
            return
        view = View(now, self._with_reasons(joined), gone, quorate)
        if self.state is State.JOINED:
            self._put(view)
        elif self.state is State.JOINING and self.me in now:
            self.state = State.JOINED
            self.members = self.members or now
            self._took += _ENTRY_BYTES
            self._handled += 1
            self.inbox.append(view)

    def _on_ring(self, ring: Ring) -> None:
        if self._rings and self.state in (State.JOINING, State.JOINED):
            self._put(ring)

    def _on_batch(
        self, node_id: int, pid: int, batch: memoryview, transitional: bool = False
    ) -> None:
        if self.state is not State.JOINED:
            return
        # What is kept is copied here, once: the view ends with the next read.
        sender, payload = self._member(node_id, pid), sole_payload(batch)
        own = 0
        if pid == self.me.pid and node_id == self.me.node_id:
            own = self._on_own(1 if payload is not None else count_batch(batch), transitional)
        if payload is None:
            self._put(OutgoingBatch(sender, bytes(batch), transitional), len(batch), own)
        else:
            self._put(Batch(sender, [bytes(payload)], transitional), len(payload), own)

    def _on_own(self, count: int, transitional: bool = False) -> int:
        """So many own messages came back: who waits for them hears what that is worth."""
        doubt = find_doubt(transitional=transitional, quorate=self._is_quorate)
        self.commits.settle(self.commits.back + count, doubt)
        return count

    def _put(
        self, item: OutgoingBatch | BatchEvent, length: int = 0, own: int = 0, handled: int = 1
    ) -> None:
        """Let `item` of `length` bytes wait for the user; so many own messages are in it.

        It is what so many frames or events of the daemon said.
        """
        self._took += length + _ENTRY_BYTES
        self.commits.back += own
        self._handled += handled
        self.inbox.append(item)

    def _member(self, node_id: int, pid: int) -> Member:
        """One object for each member: senders compare fast and cost nothing per message."""
        member = self._senders.get((node_id, pid))
        if member is None:
            if len(self._senders) >= CLIENT_SENDERS_MAX:
                self._senders.clear()
            member = Member(NodeId(node_id), Pid(pid))
            self._senders[node_id, pid] = member
        return member

    def _with_reasons(self, entries: Iterable[Entry]) -> dict[Member, Reason]:
        return {
            self._member(node_id, pid): REASONS.get(reason, Reason.UNDEFINED)
            for node_id, pid, reason in entries
        }

    def _check_joined(self) -> None:
        self.check()
        if self.state is not State.JOINED:
            raise UsageError("not in the group: join first (`async with`), and do not send after")


def as_bytes(data: Buffer) -> bytes:
    """A copy that the caller cannot change any more; TypeError for what is not bytes-like."""
    return data if type(data) is bytes else bytes(memoryview(data))


def too_big(length: int) -> ClusterError:
    """The refusal of a message above 1 MiB."""
    what = f"Message too large: {length} bytes, at most {MESSAGE_BYTES_MAX}"
    return ClusterError(CsError.TOO_BIG, what)


def refusal(error: CsError, name: bytes) -> ClusterError:
    """The daemon's no to a greeting, or to joining or leaving the group `name`."""
    if error is not CsError.EXIST:
        return error_from_code(error)
    text = f"This process is in group {name.decode(errors='replace')!r} already: leave it first"
    return ClusterError(error, text)


def cs_error(code: int) -> CsError:
    """The error with this number; LIBRARY for a number that is none."""
    try:
        return CsError(code)
    except ValueError:
        return CsError.LIBRARY
