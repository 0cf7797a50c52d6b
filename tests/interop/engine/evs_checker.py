"""Check the event logs of evs_client.py for extended virtual synchrony.

Violations are reported under these rule names:

same set      Clients that move to the next ring together deliver the same messages in order.
same views    They also see the same group views.
no gaps       While a sender stays in the view, none of its messages is skipped.
once          No message is delivered twice.
total order   Any two clients deliver their common messages in the same order.
safe          A safe message delivered on a node that then crashed reaches all survivors.
integrity     Every message arrives unchanged.
first view    The first event after a gap or a join is the view in which the client joined.
clean exit    At the end, all clients receive from each other and exit normally.
"""

import json
from collections import Counter, defaultdict
from itertools import combinations, pairwise, product
from pathlib import Path
from typing import NamedTuple, TypeAlias

Key: TypeAlias = tuple[int, int, bool]
"""A message's sending node, sequence number and safe flag."""


class Message(NamedTuple):
    timestamp: float
    sender: str
    key: Key
    intact: bool


class View(NamedTuple):
    timestamp: float
    members: frozenset[str]
    joined: frozenset[str]
    left: frozenset[str]

    @property
    def changed(self) -> frozenset[str]:
        return self.joined | self.left


class Ring(NamedTuple):
    timestamp: float
    ring: str


class End(NamedTuple):
    timestamp: float


Event: TypeAlias = Message | View | Ring | End


class Session(list[Event]):
    """The events that a client received during one connection to its daemon."""

    def __init__(self, node: int, number: int) -> None:
        super().__init__()
        self.node = node
        self.number = number
        self.is_lost = False

    def __str__(self) -> str:
        return f"client {self.node}, session {self.number}"

    def messages(self) -> list[Message]:
        return [event for event in self if isinstance(event, Message)]

    def views(self) -> list[View]:
        return [event for event in self if isinstance(event, View)]

    def rings(self) -> dict[str, int]:
        """Return the index of each ring's event, by ring ID."""
        return {event.ring: index for index, event in enumerate(self) if isinstance(event, Ring)}

    def name(self) -> str:
        """Return this client's member name, in the form `node:pid`."""
        own = (message.sender for message in self.messages() if message.key[0] == self.node)
        listed = (m for v in self.views() for m in v.members if m.startswith(f"{self.node}:"))
        return next(own, None) or next(listed, "?")


class Client:
    """The parsed event log of one client."""

    def __init__(self, file: Path) -> None:
        self.node = int(file.suffix[1:])
        self.has_finished = False
        self.positions: dict[Key, int] = {}
        """The position of each message in this client's delivery order."""
        self._all = [Session(self.node, 0)]
        with file.open() as lines:
            for line in lines:
                self._read(*json.loads(line))
        last = self._all[-1]
        ends = [index for index, event in enumerate(last) if isinstance(event, End)]
        if ends:  # after the last end message, clients exit in no particular order
            del last[ends[-1] + 1 :]
        for session in self._all:
            # Ignore ring events that arrive while the join is still pending.
            while session and isinstance(session[0], Ring):
                del session[0]
        self.sessions = [session for session in self._all if session]

    def _read(self, timestamp: float, what: str, *values: object) -> None:
        session = self._all[-1]
        match what, values:
            case "message", (str(sender), int(author), int(number), bool(safe), bool(intact)):
                session.append(Message(timestamp, sender, (author, number, safe), intact))
            case "view", (list(members), list(joined), list(left)):
                session.append(
                    View(timestamp, frozenset(members), frozenset(joined), frozenset(left))
                )
            case "ring", (str(ring),):
                session.append(Ring(timestamp, ring))
            case "end", _:
                session.append(End(timestamp))
            case (("lost" | "gap"), _):
                session.is_lost = True
                self._all.append(Session(self.node, len(self._all)))
            case "finished", _:
                self.has_finished = True


class EvsChecker:
    """Checks a directory of logs, collecting `violations` by rule and `counts` of checks made."""

    def __init__(self, directory: Path) -> None:
        self.violations: defaultdict[str, list[str]] = defaultdict(list)
        self.counts: Counter[str] = Counter()
        self._clients = [Client(file) for file in sorted(directory.glob("events.*"))]
        for client in self._clients:
            self._check_client(client)
        for one, two in combinations(self._clients, 2):
            self._check_order(one, two)
            for mine, theirs in product(one.sessions, two.sessions):
                self._compare(mine, theirs)

    # -- Single-client checks ----------------------------------------------------------------------

    def _check_client(self, client: Client) -> None:
        if not client.has_finished:
            self.violations["clean exit"].append(f"client {client.node} did not exit normally")
        for session in client.sessions:
            self._check_first_view(session)
            self._check_session(session, client.positions)
        if sum(isinstance(event, End) for event in client.sessions[-1]) < len(self._clients):
            self.violations["clean exit"].append(f"client {client.node} missed an end message")

    def _check_first_view(self, session: Session) -> None:
        self.counts["sessions"] += 1
        first = next((event for event in session if isinstance(event, Message | View)), None)
        if first is None:
            return
        prefix = f"{session.node}:"
        if not isinstance(first, View) or not any(m.startswith(prefix) for m in first.joined):
            self.violations["first view"].append(f"{session}: {first}")
        elif session.number:
            self.counts["single-member views after a gap"] += len(first.members) == 1

    def _check_session(self, session: Session, positions: dict[Key, int]) -> None:
        last: dict[str, int] = {}
        for event in session:
            match event:
                case View():
                    self.counts["views"] += 1
                    for member in event.changed:
                        last.pop(member, None)
                case Ring():
                    self.counts["rings"] += 1
                case Message(timestamp, sender, key, intact):
                    self.counts["messages"] += 1
                    if not intact:
                        self.violations["integrity"].append(f"{session}: {event}")
                    if key in positions:
                        self.violations["once"].append(f"{session}: duplicate {key} at {timestamp}")
                    positions[key] = len(positions)
                    before = last.get(sender, key[1] - 1)
                    if before != key[1] - 1:
                        text = f"{session}, at {timestamp}: from {sender} {key[1]} after {before}"
                        self.violations["no gaps"].append(text)
                    last[sender] = key[1]

    # -- Pairwise checks ---------------------------------------------------------------------------

    def _check_order(self, one: Client, two: Client) -> None:
        common = sorted(one.positions.keys() & two.positions.keys(), key=one.positions.__getitem__)
        self.counts["pairs of messages in order"] += len(common)
        for first, second in pairwise(common):
            if two.positions[second] < two.positions[first]:
                text = f"clients {one.node} and {two.node} at {second}"
                self.violations["total order"].append(text)
                return

    def _compare(self, one: Session, two: Session) -> None:
        """Compare two sessions between each pair of consecutive rings that they share."""
        rings = one.rings(), two.rings()
        common = [ring for ring in rings[0] if ring in rings[1]]
        for start_ring, end_ring in pairwise([*common, None]):
            assert start_ring is not None
            parts = [
                session[positions[start_ring] : positions[end_ring] if end_ring else len(session)]
                for session, positions in zip((one, two), rings, strict=True)
            ]
            where = f"{one} and {two}, ring {start_ring} to {end_ring}"
            if not self._trim_to_overlap(
                (one, two), (rings[0][start_ring], rings[1][start_ring]), parts
            ):
                self.counts["never met in the group"] += 1
            elif end_ring or not (one.is_lost or two.is_lost):
                self._compare_survivors(where, (one.name(), two.name()), parts)
            else:
                self._compare_with_killed(start_ring, where, (one, two), parts)
                self._compare_with_killed(start_ring, where, (two, one), parts[::-1])

    def _trim_to_overlap(
        self, pair: tuple[Session, Session], begins: tuple[int, int], parts: list[list[Event]]
    ) -> bool:
        """Trim `parts` so that a client that joined mid-ring is compared from its join onwards.

        Return False if the two clients were never in the group at the same time.
        """
        met = True
        for k, session in enumerate(pair):
            other = pair[1 - k]
            name, first = other.name(), next(iter(other.views()), None)
            before = [event for event in session[: begins[k]] if isinstance(event, View)]
            changes = [
                (index, event)
                for index, event in enumerate(parts[k])
                if isinstance(event, View) and name in event.changed
            ]
            if changes and first and changes[0][1][1:] == first[1:]:
                parts[k] = parts[k][changes[0][0] + 1 :]
            elif not before or name not in before[-1].members:
                met = False
        return met

    def _compare_survivors(
        self, where: str, names: tuple[str, str], parts: list[list[Event]]
    ) -> None:
        parted = [
            any(isinstance(event, View) and name in event.changed for event in part)
            for name, part in zip(reversed(names), parts, strict=True)
        ]
        if any(parted):
            self.counts["moves apart"] += 1
            if not all(parted):
                text = f"{where}: only one client saw the other leave: {parted}"
                self.violations["same views"].append(text)
            return
        mine, theirs = map(_keys, parts)
        self.counts["moves together"] += 1
        self.counts["messages compared"] += len(mine)
        if mine != theirs:
            only = [sorted(set(a) - set(b))[:6] for a, b in ((mine, theirs), (theirs, mine))]
            text = f"{where}: {len(mine)} and {len(theirs)} messages; only one has {only}"
            self.violations["same set"].append(text)
        views = [[event[1:] for event in part if isinstance(event, View)] for part in parts]
        if views[0] != views[1]:
            self.violations["same views"].append(f"{where}: {views}")

    def _compare_with_killed(
        self, ring: str, where: str, pair: tuple[Session, Session], parts: list[list[Event]]
    ) -> None:
        """Check that the second client received the first one's safe messages, if that crashed."""
        killed, alive = pair
        moved = [any(isinstance(e, Ring) and e.ring != ring for e in part) for part in parts]
        if not killed.is_lost or (alive.is_lost and not moved[1]):
            return
        if moved[0]:  # the other client had already left
            self.counts["moves apart"] += 1
            return
        got, rest = _keys(parts[0]), set(_keys(parts[1]))
        missing = [key for key in got if key not in rest]
        self.counts["last messages compared"] += len(got)
        self.counts["agreed, delivered only on a crashed node"] += sum(not k[2] for k in missing)
        safe = [key for key in missing if key[2]]
        if safe:
            text = f"{where}: {killed} got {safe[:5]} ({len(safe)}), {alive} never did"
            self.violations["safe"].append(text)


def _keys(events: list[Event]) -> list[Key]:
    return [event.key for event in events if isinstance(event, Message)]
