"""One replica: in step with all members of the view, or waiting until it is.

Whenever the members change, or one has missed something, a *round* begins: somebody sends BEGIN,
and from there on all stand still. Each says which state it has (STATUS); the newest is the state.
If anybody has another one, its holder sends it in pieces. With the last piece all go on, at one
place of the order.

Why nothing certain is lost: a certain operation was ordered while all were in step, and each member
received it before its next view. So everybody has it who missed nothing; who missed something has
fewer operations of the same *epoch*, the ring and round in which all were in step last. A partition
without quorum completes no round, so its epoch stays behind. But quorum is the daemons': when they
return, one replica is often connected before the others. So who has missed something waits for
those that were in step with it, if their nodes are in the ring. Who was cut off and comes straight
into the ring of the others hears of quorum all the time; but its view loses members whose nodes the
ring has. They can have gone on without it if they were not fewer than those that are left.

A replica that has just started knows nothing, not even whether others have a state. So an empty
state is a new one only when a replica is there on every node that should have one; whoever knows
that nobody has a state can ask for fewer. Until then those who find nobody with a state wait.

Why nothing has to be kept while all stand still: an operation counts only in the round in which it
was sent. Its writer sends it again in the next one; its number keeps it from counting twice.

A `LiveState` can be copied while it changes. Then those who are in step go on at once if they are
on most of the nodes; who gets the copy is a *learner*: it keeps the operations that come meanwhile,
applies them to the copy, and says when it is in step. Besides, an operation is applied to such a
state only when all have it: so the state, while it is in step, has nothing that could be taken
back. That is so when a safe message comes while the ring is whole. Where the daemon of any replica
does not tell, the replicas tell each other what they have. Who does not answer is left behind if
the others are on most of the nodes; it gets a copy when it is back.

A state with disks outlives its programs, so that those who were not there may come first. Therefore
each of its rounds needs replicas on most of the nodes, and is on most of the disks before the first
operation: any two rounds, and any round and a certain operation, have a disk in common.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator
from enum import Enum, auto
from hashlib import sha256
from itertools import islice
from typing import Final

from unisono._base.errors import ClusterError, CsError, UsageError, WireError
from unisono._base.limits import CPG_ATOMIC_BYTES_MAX, NODES_MAX
from unisono.replicated._core.history import History
from unisono.replicated._core.learner import Learner
from unisono.replicated._core.receipts import Operation, Receipts
from unisono.replicated._core.round_messages import (
    BEGIN,
    BEHIND,
    BEHIND_LAYOUT,
    FLAG_LAYOUT,
    HAS_WORTH,
    INTRODUCTION,
    INTRODUCTION_LAYOUT,
    KEPT,
    KEPT_LAYOUT,
    LEARNED,
    LEARNED_LAYOUT,
    NAME_BYTES,
    OPERATION,
    OPERATION_LAYOUT,
    PIECE,
    STATUS,
    Introduction,
    Status,
    decode_introduction,
    decode_status,
    encode_status,
    unpack,
)
from unisono.replicated._core.snapshot import cut_records, join_fragments
from unisono.replicated._core.state import (
    LiveState,
    Member,
    Merge,
    Recorded,
    Saved,
    State,
    Synced,
    Waiting,
)
from unisono.replicated._limits import (
    OPERATIONS_BYTES_MAX,
    OPERATIONS_UNSTORED_MAX,
    SNAPSHOT_BYTES_MAX,
)

NOBODY: Final = bytes(NAME_BYTES)
"""The writer of what all replicas do by themselves; its numbers are digests of this size:"""
NUMBER_BYTES: Final = 7
OPERATIONS_AT_ONCE: Final = 16
"""Of a learner, between two turns of its program."""
ROUNDS_PER_RING: Final = 1 << 20
"""So many epochs can be in one ring; all that come in a later ring are larger."""
RING_SEQ_MAX: Final = (1 << 63) // ROUNDS_PER_RING - 1
"""Larger ones, which only a damaged file can give a ring, count as this one."""
_NO_NODES: Final[frozenset[int]] = frozenset()


class _Phase(Enum):
    ADRIFT = auto()
    """Something was missed, or there is no quorum, or no round has begun in this view."""
    COMPARING = auto()
    COPYING = auto()
    SYNCED = auto()


class ReplicaCore:
    """Give it all that the group delivers, in that order; then send what it has to send."""

    def __init__(
        self,
        me: Member,
        name: bytes,
        state: State,
        merge: Merge | None = None,
        *,
        nodes_needed: int = 0,
        live: LiveState | None = None,
        has_worth: bool = False,
        keeps_log: bool = False,
    ) -> None:
        """`name`: eight bytes that no other replica has or had.

        `nodes_needed`: on how many nodes there must be replicas before a new state begins; 0: on
        all nodes of the ring. `live`: the state again, if it is one: then no message has to be
        committed, and `settle` tells what is certain. `has_worth`: whether the group tells which
        safe messages came while the ring broke. With `keeps_log`, the owner stores
        what is in `log`; an operation is certain when most of the nodes have it on disk.
        """
        self._nodes_needed = self._copies = nodes_needed
        """`_copies`: on how many nodes there are replicas, as all in the last round have said."""
        self._me = me
        self._name = name
        self._state = state
        self._merge = merge
        self._live = live
        self._has_worth = has_worth
        self.is_safe = False
        """Whether operations have to be sent safe, in this round."""
        # Which state it is.
        self._epoch = 0
        self._history = History()
        self.writer: Member | None = None
        """Who wrote the operation that was applied last, as the group says."""
        self._nodes: frozenset[int] = frozenset()
        """Where the replicas are that were in step with this one."""
        self._copies_then = 0
        """`_copies` in that round."""
        self._has_missed = False
        """Whether they can have gone on without it."""
        self.log: deque[Recorded] | None = deque() if keeps_log else None
        """What has come since the owner looked last; the state has it soon."""
        self._recorded = 0
        """Position of the last one."""
        self.is_replaced = False
        """Whether the state is another one since then: what is in `log` comes after that."""
        self._left = _NO_NODES
        """Nodes that the last event took out of `_nodes`: if the ring has them, it merged."""
        # The view and its round.
        self._ring = 0
        self._ring_nodes: frozenset[int] = frozenset()
        self._members: frozenset[Member] = frozenset()
        """Without those that were left behind since the view began."""
        self._quorate = False
        self._rounds = 0
        self._begun = b""
        """The round that this replica asked for, until it begins."""
        self._round = b""
        self._outgoing: deque[bytes] = deque()
        # The operations of this replica.
        self._uncertain: deque[bytes] = deque()
        self._uncertain_bytes = 0
        self._certain = 0
        """Number of the last one that is certain; of those behind it, these were in this round:"""
        self._sent = self._delivered = 0
        self.is_giving = False
        """Whether a piece is on its way that the next one waits for."""
        self._has_learned = False
        """Whether this replica, a learner, has said that it is in step."""
        self._receipts = Receipts(me)
        """Of a `LiveState`, while it is in step."""
        self._stand_still(_Phase.ADRIFT)

    @property
    def name(self) -> bytes:
        """The name under which this replica writes."""
        return self._name

    @property
    def count(self) -> int:
        """Operations in the state."""
        return self._history.count

    @property
    def chain(self) -> bytes:
        """Digest of which operations these are, in their order."""
        return self._history.chain

    @property
    def is_synced(self) -> bool:
        """Whether all members of the view have this state, and operations are accepted."""
        return self._phase is _Phase.SYNCED

    @property
    def round_name(self) -> bytes:
        """Of the last round. What was true in it may not be when an operation is sent again."""
        return self._round

    @property
    def is_full(self) -> bool:
        """Whether to write no more until some operations are certain."""
        return self._uncertain_bytes > OPERATIONS_BYTES_MAX

    # -- what the group delivers -------------------------------------------------------------------

    def ring(self, seq: int, nodes: Iterable[int]) -> None:
        """The daemons of these nodes have formed ring `seq`."""
        self._ring = seq
        self._ring_nodes = frozenset(nodes)
        others = self._left & self._ring_nodes
        self._left = _NO_NODES
        if others and len(others) >= len(self._nodes):
            self._nodes |= others
            self._has_missed = True
        is_learning = self._learner is not None  # and misses nothing, unless a view says so
        is_doubtful = self.is_safe and self._receipts.is_waiting  # it came while the ring broke
        if is_doubtful or not (self.is_synced or is_learning):
            self.compare()

    def are_enough(self, members: Iterable[Member]) -> bool:
        """Whether these may go on, as far as it is known here, where no daemon tells of quorum.

        A replica that was never in step waits for the others anyway.
        """
        return not self._nodes or 2 * len({node for node, _ in members}) > self._copies

    def view(self, members: Iterable[Member], *, quorate: bool) -> None:
        """The group has these members from here on. After a gap: none, without quorum."""
        self._apply_rest()
        self._stand_still(_Phase.ADRIFT)
        self._members = frozenset(members)
        self._quorate = quorate
        self._has_missed |= not quorate
        if not self._has_missed:
            here = self._nodes & {node for node, _ in self._members}
            self._left, self._nodes = self._nodes - here, here  # nobody goes on without this one
        self._begun = self._round = b""  # who joins does not know what was said in former rounds
        self._outgoing.clear()
        if quorate:
            self.compare()

    def receive(
        self, data: bytes, sender: Member, *, transitional: bool = False
    ) -> Synced | Waiting | None:
        """The next message; `Synced` or `Waiting` when that is true from here on. WireError."""
        kind = data[0] if data else 0
        self._left = _NO_NODES
        if kind == OPERATION:
            _, name, writer, number = unpack(OPERATION_LAYOUT, data)
            if name == self._round:
                operation = sender, writer, number, data[OPERATION_LAYOUT.size :]
                self._on_operation(operation, transitional=transitional)
        elif kind == BEGIN:
            _, name, contents = unpack(FLAG_LAYOUT, data)
            if self._quorate:
                self._members |= {sender}  # if it was left behind, it is back
                self._apply_rest()
                self._on_begin(name, contents=contents)
        elif kind == INTRODUCTION:
            name, introduction = decode_introduction(data)
            if self._phase is _Phase.COMPARING and name == self._round:
                self._introductions[sender] = introduction
        elif kind == STATUS:
            name, status = decode_status(data)
            is_expected = self._phase is _Phase.COMPARING and sender in self._members
            if is_expected and name == self._round:
                self._statuses[sender] = status
                is_complete = self._me in self._members and self._statuses.keys() == self._members
                return self._choose() if is_complete else None
        elif kind == PIECE:
            _, name, is_last = unpack(FLAG_LAYOUT, data)
            if name == self._round:
                return self._on_piece(sender, data[FLAG_LAYOUT.size :], is_last=is_last)
        elif kind == KEPT:
            _, name, arrived, stored = unpack(KEPT_LAYOUT, data)
            if name == self._round:
                self._receipts.hear(sender, arrived, stored)
                self._apply_common()
        elif kind == LEARNED:
            _, name = unpack(LEARNED_LAYOUT, data)
            if name == self._round and sender in self._learners:
                return self._on_learned(sender)
        elif kind == BEHIND:
            _, name, *member = unpack(BEHIND_LAYOUT, data)
            if name == self._round and self._quorate:
                self._on_behind((member[0], member[1]))
        else:
            raise WireError(f"unknown replication message of {len(data)} bytes")
        return None

    def _on_operation(self, operation: Operation, *, transitional: bool) -> None:
        if self._live is None:
            if self.is_synced:
                sender, writer, number, content = operation
                is_new = self._history.note(writer, number)
                self._apply(sender, writer, number, content if is_new else None)
        elif self.is_synced or self._learner is not None:
            self._on_arrival(*operation)
            if not self.is_safe:
                self._apply_common()
            elif not transitional:
                self._apply_rest()

    def _on_arrival(self, sender: Member, writer: bytes, number: int, operation: bytes) -> None:
        """Keep it until the others have it, too; on the disk at once."""
        if self._learner is not None:
            is_new = self._learner.history.note(writer, number)
        else:
            is_new = self._history.note(writer, number)
            if is_new:
                self._record(sender, writer, number, operation)
            if writer == self._name and self.log is not None:
                self._positions.append((number, self._recorded))
        self._receipts.arrive((sender, writer, number, operation if is_new else None))

    # -- what is to be sent ------------------------------------------------------------------------

    def take(self, *, gives: bool = True) -> bytes | None:
        """The next message that the round needs, None without one. These go before operations.

        `gives`: whether it may be a part of the state for those who get it while others go on.
        """
        if self._outgoing:
            return self._outgoing.popleft()
        if self.is_synced and self._receipts.has_news(arrivals=not self.is_safe):
            return self._receipts.encode(self._round)
        if self._learner is not None and self._learner.is_close and not self._has_learned:
            self._has_learned = True
            return LEARNED_LAYOUT.pack(LEARNED, self._round)
        if self.is_giving or (self.is_synced and not gives):
            return None  # operations come first
        for piece, is_last in self._giving:
            self.is_giving = self.is_synced
            return FLAG_LAYOUT.pack(PIECE, self._round, is_last) + piece
        return None

    def catch_up(self) -> bool:
        """A learner applies some of what it has missed; whether to call this soon again."""
        return self._learner is not None and self._learner.catch_up(OPERATIONS_AT_ONCE)

    def write(self, *operations: bytes) -> int:
        """New operations; the last number. Empty ones change nothing. ClusterError TOO_BIG."""
        largest, limit = max(map(len, operations)), CPG_ATOMIC_BYTES_MAX - OPERATION_LAYOUT.size
        if largest > limit:
            what = f"operation too large: {largest} bytes (maximum {limit}); split it"
            raise ClusterError(CsError.TOO_BIG, what)
        self._uncertain.extend(operations)
        self._uncertain_bytes += sum(map(len, operations)) + len(operations) * OPERATION_LAYOUT.size
        return self._certain + len(self._uncertain)

    def take_operations(self) -> tuple[list[bytes], int]:
        """Messages to send in this order, and the number of the last one, which is to be committed.

        Then call `confirm`, or `compare` if the commit's outcome is unknown. A `LiveState` needs no
        commit: call `settle` after each event.
        """
        messages = []
        is_ready = self.is_synced and not self._begun
        if is_ready and (self.log is None or self._is_round_stored()):
            for operation in islice(self._uncertain, self._sent - self._certain, None):
                self._sent += 1
                head = OPERATION_LAYOUT.pack(OPERATION, self._round, self._name, self._sent)
                messages.append(head + operation)
        return messages, self._sent

    def confirm(self, number: int) -> bool | None:
        """Whether operation `number` and those before it are certain, now that it is committed.

        None: ask again after the next event. False: its round has ended; it will be sent again.
        """
        if not self.is_synced or self._sent < number:
            return False
        if self._delivered < number:
            return None
        while self._certain < number:
            self._certain += 1
            self._uncertain_bytes -= len(self._uncertain.popleft()) + OPERATION_LAYOUT.size
        return True

    def settle(self) -> int:
        """Number of the last operation of a `LiveState` that is certain."""
        if self.is_synced:
            number = self._delivered
            if self.log is not None:
                stored = self._receipts.count_stored(self._count_disks())
                while self._positions and self._positions[0][1] <= stored:
                    self._on_disk = self._positions.popleft()[0]
                number = min(number, self._on_disk)
            self.confirm(number)
        return self._certain

    # -- members that do not answer ----------------------------------------------------------------

    @property
    def late(self) -> frozenset[Member]:
        """For whom this replica waits; who is here for many seconds can be left behind."""
        if self._phase is _Phase.COMPARING:
            return self._members.difference(self._statuses, (self._me,))
        if self._learner is not None:
            return frozenset() if self._learner.is_whole else self._members & {self._giver}
        if self._phase is _Phase.COPYING:
            return self._members.intersection(self._pieces) - {self._me}
        return self._receipts.find_late() if self.is_synced and not self.is_safe else frozenset()

    @property
    def progress(self) -> object:
        """Changes as long as anything goes on."""
        return self._round, self._phase, self._received_bytes, self.count

    def leave_behind(self, members: Iterable[Member]) -> None:
        """Go on without these."""
        for member in members:
            self._outgoing.append(BEHIND_LAYOUT.pack(BEHIND, self._round, *member))

    def _on_behind(self, member: Member) -> None:
        left = self._members - {member}
        if not self._would_remember(left):
            return
        self._members = left  # the same set for all, so that all decide alike next time
        goes_on = self.is_synced or self._learner is not None
        if goes_on and member not in (self._me, self._giver if self._learner else None):
            if self._would_remember(left - self._learners):
                self._receipts.partners -= {member}
                self._apply_common()
                return
        if goes_on or member == self._me:
            self._apply_rest()
            self._stand_still(_Phase.ADRIFT)
            self._has_missed |= member == self._me
        self.compare()

    def _would_remember(self, members: Collection[Member]) -> bool:
        """Whether these are enough to know all that is certain; no if nobody knows."""
        return 0 < self._count_copies() < 2 * len({node for node, _ in members})

    # -- a state that outlives its programs --------------------------------------------------------

    def save(self) -> Saved:
        """Which state this is, for `resume`; the state itself is the owner's matter."""
        history = self._history
        last = (*history.last.items(),)
        nodes = (*sorted(self._nodes),)
        return Saved(self._epoch, history.count, history.chain, last, nodes, self._copies_then)

    def resume(self, saved: Saved, log: Iterable[Recorded]) -> None:
        """The state was restored as it was saved; after that, these operations were applied."""
        self._epoch, count, chain, last, nodes, self._copies_then = saved
        self._history = History(count, chain, last)
        self._nodes, self._has_missed = frozenset(nodes), bool(nodes)
        for position, writer, number, sender, operation in log:
            assert position == self.count + 1, (position, self.count)
            if writer != NOBODY:
                self._history.note(writer, number)
            self._change(sender, writer, number, operation)

    def stored(self, round_name: bytes, count: int) -> None:
        """So many operations of the state are on the disk here, as of that round."""
        if self.is_synced and round_name == self._round:
            self._receipts.store(count)

    def _is_round_stored(self) -> bool:
        """Whether most disks have this round.

        Until then nothing is written: what one disk alone had of it could later pass for newer than
        what others have made certain, in a round that they took for the next one.
        """
        return self._receipts.count_stored(self._count_disks()) > 0

    def _count_disks(self) -> int:
        """On how many nodes an operation must be stored; on one if each partition is for itself."""
        nodes = self._copies or len(self._ring_nodes)
        return nodes // 2 + 1 if self._merge is None else 1

    # -- a round -----------------------------------------------------------------------------------

    def compare(self, *, contents: bool = False) -> None:
        """Begin a round. With `contents`, who differs from most others gets their state."""
        if self._quorate and not self._begun:
            self._rounds += 1
            self._begun = self._name + self._rounds.to_bytes(4, "little")
            self._outgoing.append(FLAG_LAYOUT.pack(BEGIN, self._begun, contents))

    def _stand_still(self, phase: _Phase) -> None:
        self._phase = phase
        self._statuses: dict[Member, Status] = {}
        self._introductions: dict[Member, Introduction] = {}
        self._pieces: dict[Member, deque[bytes]] = {}
        """Of the states that are put together: the newest one, and with `merge` others."""
        self._missing = 0
        """States whose last piece has not come."""
        self._received_bytes = 0
        self._giving: Iterator[tuple[bytes, bool]] = iter(())
        self.is_giving = False
        self._giver: Member | None = None
        """Who sends its state while those in step go on, and who receives it."""
        self._learners: frozenset[Member] = frozenset()
        self._learner: Learner | None = None
        """If this replica is one of them."""
        self._has_learned = False
        self._receipts = Receipts(self._me)
        self._positions: deque[tuple[int, int]] = deque()
        """Own operations of the round that wait for disks: number, and position at the latest."""
        self._on_disk = self._certain
        self._sent = self._delivered = self._certain

    def _on_begin(self, name: bytes, *, contents: bool) -> None:
        self._stand_still(_Phase.COMPARING)
        self._round = name
        if self._begun == name:
            self._begun = b""
        if self._begun:
            return  # which comes next and ends this one
        digest = sha256()
        if self._live is not None and not self.count:
            contents = True  # what an object begins with can differ between processes, too
        for record in self._state.snapshot() if contents else ():
            digest.update(sha256(record).digest())
        here = {node for node, _ in self._members}
        is_sure = not (self._has_missed and self._nodes & self._ring_nodes - here)
        if self.log is not None and len(here) < self._count_disks():
            is_sure = False  # others can have begun with their disks
        needed = 0 if self._nodes else self._nodes_needed or len(self._ring_nodes) or NODES_MAX
        copies = self._copies_then, self._copies
        numbers = self._epoch, self._ring, self.count, is_sure, needed, *copies
        if self._live is not None:
            nodes = self._nodes_needed + HAS_WORTH * self._has_worth
            head = INTRODUCTION_LAYOUT.pack(INTRODUCTION, name, self._name, nodes)
            self._outgoing.append(head + self._live.program)
        status = Status(*numbers, self.chain, digest.digest(), self._history.last)
        self._outgoing.append(encode_status(name, status))

    def _choose(self) -> Synced | Waiting | None:
        """All have said which state they have."""
        statuses = self._statuses
        holders = Counter((status.chain, status.content) for status in statuses.values())

        def newness(member: Member) -> tuple[bool, int, int, int, Member]:
            """An empty state is never newer than another one."""
            status = statuses[member]
            equal = holders[status.chain, status.content]
            return bool(status.last), status.epoch, status.count, equal, member

        newest, *others = sorted(statuses, key=newness, reverse=True)
        if self._live is not None and not self._is_one_program(self._live, newest):
            return None  # until those who run another one have left
        needed = min(status.nodes_needed for status in statuses.values())
        missing = needed - len({node for node, _ in statuses})
        if missing > 0:
            return Waiting(missing)
        epoch = statuses[newest].epoch
        if not any(status.is_sure for status in statuses.values() if status.epoch == epoch):
            return None  # until somebody comes, or a node leaves the ring
        if self._may_lack_something():
            return None
        self._pieces[newest] = deque()
        for other in others if self._merge else ():
            if not any(statuses[each].includes(statuses[other]) for each in self._pieces):
                self._pieces[other] = deque()
        if len(holders) == 1:
            return self._go_on()
        self._missing = len(self._pieces)
        in_step = [each for each, had in statuses.items() if had.equals(statuses[newest])]
        if self._missing == 1 and self._are_most(in_step):
            return self._go_on_while_copying(newest, in_step)
        self._phase = _Phase.COPYING
        if self._me in self._pieces:
            self._giving = cut_records(self._state.snapshot())
        return None

    def _may_lack_something(self) -> bool:
        """Whether only those who are not here have something certain, after a change of the nodes.

        It is on most of the nodes of then, and most of the nodes of now may be others.
        """
        sizes = {member: status.copies for member, status in self._statuses.items()}
        holders = {node for (node, _), size in sizes.items() if size}
        then = max(sizes.values())
        known = [status.copies_known for status in self._statuses.values()]
        now = max([*known, *(each.nodes for each in self._introductions.values())])
        here = len({node for node, _ in self._statuses})
        return then not in (0, now) and here < now and 2 * len(holders) <= then

    def _is_one_program(self, live: LiveState, newest: Member) -> bool:
        """Whether all run what the holders of the state run; UsageError if this one does not."""
        unknown = Introduction(b"", 0, False, b"")
        said = {
            member: self._introductions.get(member, unknown).program
            for member in sorted(self._statuses)
        }
        program = said[newest]
        if not self._statuses[newest].last:  # nobody has a state that counts
            program = Counter(said.values()).most_common(1)[0][0]
        if reason := live.find_difference(program, said[self._me]):
            raise UsageError(reason)
        return not any(live.find_difference(program, other) for other in said.values())

    def _are_most(self, members: list[Member]) -> bool:
        """Whether nothing certain gets lost with a minority, though only these have the state."""
        if self._introductions.keys() != self._statuses.keys():
            return False
        # What earlier rounds have said is not the same for all, and all have to decide alike.
        copies = max(each.nodes for each in self._introductions.values())
        return 0 < copies < 2 * len({node for node, _ in members})

    def _count_copies(self) -> int:
        """On how many nodes there are replicas as a rule, by the last round and by this one."""
        return max([self._copies, *(each.nodes for each in self._introductions.values())])

    def _go_on_while_copying(self, newest: Member, in_step: list[Member]) -> Synced | None:
        """Those who have the state go on; the others get it, and what comes meanwhile."""
        learners = self._statuses.keys() - in_step
        if self._me in learners:
            assert self._live is not None
            status = self._statuses[newest]
            history = History(status.count, status.chain, status.last.items())
            self._learner = Learner(self._live.begin_copy(), history)
            self._learner.add(self._agree(newest))
            self._phase = _Phase.COPYING
            self._pieces = {}
            self._has_missed = True
            if self._nodes:
                self._nodes |= {node for node, _ in in_step}  # they go on without this one
            self._receipts.partners = frozenset(in_step)
            synced = None
        else:
            pieces = cut_records(self._state.snapshot()) if self._me == newest else iter(())
            synced = self._go_on(learners)
            self._giving = pieces
        self._giver, self._learners = newest, frozenset(learners)
        return synced

    def _on_piece(self, source: Member, piece: bytes, *, is_last: bool) -> Synced | None:
        if source in self._pieces:  # all wait for it
            own = self._statuses[self._me]
            if not self._statuses[source].equals(own) or len(self._pieces) > 1:
                self._pieces[source].append(piece)
                self._count_received(len(piece))
            self._missing -= is_last
            return None if self._missing else self._go_on()
        if source == self._giver and self._learner is not None:
            self._count_received(len(piece))
            self._learner.add_piece(piece, is_last=is_last)
        elif source == self._me:
            self.is_giving = False
        return None

    def _count_received(self, length: int) -> None:
        self._received_bytes += length
        if self._received_bytes > SNAPSHOT_BYTES_MAX:
            raise UsageError(f"state is too large to transfer (maximum {SNAPSHOT_BYTES_MAX} bytes)")

    def _on_learned(self, member: Member) -> Synced | None:
        """A learner has the state: it is in step from here on."""
        self._learners -= {member}
        if self._learner is None:
            self._nodes |= {member[0]}
        elif member == self._me:
            return self._end_learning(self._learner)
        self._receipts.partners |= {member}
        return Synced((member,), 0) if self._learner is None else None

    def _end_learning(self, learner: Learner) -> Synced:
        assert self._giver is not None
        learner.take_over()
        self._history = learner.history
        self._recorded = self.count
        self._replace_log()
        self._epoch = self._next_epoch(self._statuses[self._giver])
        self._copies_then = self._copies
        self._nodes = frozenset(node for node, _ in self._members.difference(self._learners))
        self._has_missed = False
        synced = Synced((self._me,), self._received_bytes)
        receipts, learners = self._receipts, self._learners
        self._stand_still(_Phase.SYNCED)
        self._receipts, self._learners = receipts, learners
        for sender, writer, number, operation in receipts.waiting:
            if operation is not None:
                self._record(sender, writer, number, operation)
        return synced

    def _go_on(self, learners: Collection[Member] = ()) -> Synced:
        """Everybody has all that it takes, but `learners`: the same state for all."""
        newest, *others = self._pieces
        status = self._statuses[newest]
        copied_to = [
            each
            for each, had in self._statuses.items()
            if each not in learners and not had.equals(status)
        ]
        if self._pieces[newest] or others:  # `join_fragments` leaves none
            self._replace_log()
        if self._pieces[newest]:
            self._state.restore(join_fragments(self._pieces[newest]))
        self._epoch = self._next_epoch(status)
        self._nodes = frozenset(node for node, _ in self._members.difference(learners))
        self._has_missed = False
        history = self._history = History(status.count, status.chain, status.last.items())
        self._recorded = self.count
        for source in others:
            assert self._merge is not None
            self._merge(join_fragments(self._pieces[source]))
            history.chain = sha256(history.chain + self._statuses[source].chain).digest()
            for name, number in self._statuses[source].last.items():
                history.last[name] = max(number, history.last.get(name, 0))
        if self._live is not None:
            operation = self._agree(newest)
            self._copies_then = self._copies
            self._record(*operation)
            self._change(*operation)
        synced = Synced(tuple(sorted(copied_to)), self._received_bytes)
        self._stand_still(_Phase.SYNCED)
        self._receipts.partners = self._members.difference(learners, (self._me,))
        return synced

    def _next_epoch(self, status: Status) -> int:
        """Of the round that begins with this state."""
        ring = min(RING_SEQ_MAX, max(each.ring for each in self._statuses.values()))
        return max(status.epoch + 1, ring * ROUNDS_PER_RING)

    def _agree(self, newest: Member) -> Operation:
        """What all have said of themselves holds now; the first operation of the round."""
        assert self._live is not None
        introductions = self._introductions.values()
        self._copies = max(each.nodes for each in introductions)
        self.is_safe = all(each.has_worth for each in introductions)
        names = sorted(each.name for each in introductions)
        operation = self._live.encode_members(names, [each.program for each in introductions])
        number = int.from_bytes(sha256(operation).digest()[:NUMBER_BYTES], "little")
        return newest, NOBODY, number, operation

    # -- the state ---------------------------------------------------------------------------------

    def _apply_common(self) -> None:
        """Apply what all who are in step have."""
        if self.is_synced or self._learner is not None:
            for operation in self._receipts.take_common():
                self._apply(*operation)

    def _apply_rest(self) -> None:
        """The round ends: apply all that came."""
        for operation in self._receipts.take_all():
            self._apply(*operation)

    def _apply(self, sender: Member, writer: bytes, number: int, operation: bytes | None) -> None:
        if self._learner is not None:
            if operation is not None:
                self._learner.add((sender, writer, number, operation))
                self._learner.catch_up(2)  # or it would never end where writers are faster
            return
        if operation is not None:
            self._change(sender, writer, number, operation)
        if writer == self._name:
            self._delivered = number

    def _change(self, sender: Member, writer: bytes, number: int, operation: bytes) -> None:
        """One more operation is in the state."""
        self._history.add(writer, number)
        self.writer = sender
        if operation:
            self._state.apply(operation)

    def _replace_log(self) -> None:
        """The state is another one."""
        if self.log is not None:
            self.log.clear()
            self.is_replaced = True

    def _record(self, sender: Member, writer: bytes, number: int, operation: bytes) -> None:
        """The next operation, for the log."""
        self._recorded += 1
        if self.log is not None:
            while self.is_replaced and self.log and self.log[0].position <= self.count:
                self.log.popleft()  # it is in the state, of which the owner needs a copy anyway
            if len(self.log) > OPERATIONS_UNSTORED_MAX:
                raise UsageError(
                    f"replica stopped: more than {OPERATIONS_UNSTORED_MAX} operations are "
                    "waiting to be written to disk"
                )
            self.log.append(Recorded(self._recorded, writer, number, sender, operation))
