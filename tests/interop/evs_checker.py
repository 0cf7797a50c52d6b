"""Check the event logs of evs_client.py for extended virtual synchrony.

The rules, by the name under which a violation is reported:

same set      Clients that move to the next ring together deliver the same messages in order.
same views    They also see the same group views.
no hole       While a sender stays in the view, none of its messages is skipped.
once          No message is delivered twice.
one order     Any two clients deliver their common messages in the same order.
safe          A safe message delivered on a node that then crashed reaches all survivors.
whole         Every message arrives unchanged.
fresh start   The first event after a gap or a join is the view in which the client joined.
calm end      At the end, all clients hear each other and exit normally.
"""

import json
from collections import Counter, defaultdict
from itertools import combinations, pairwise, product
from pathlib import Path
from typing import NamedTuple, TypeAlias

Key: TypeAlias = tuple[int, int, bool]
"""Author, number, and whether it was sent as safe."""


class Message(NamedTuple):
    at: float
    sender: str
    key: Key
    whole: bool


class View(NamedTuple):
    at: float
    members: frozenset[str]
    joined: frozenset[str]
    left: frozenset[str]

    @property
    def changed(self) -> frozenset[str]:
        return self.joined | self.left


class Ring(NamedTuple):
    at: float
    ring: str


class End(NamedTuple):
    at: float


Event: TypeAlias = Message | View | Ring | End


class Stretch(list[Event]):
    """Events of one client between two losses of its daemon."""

    def __init__(self, node: int, number: int) -> None:
        super().__init__()
        self.node = node
        self.number = number
        self.is_lost = False

    def __str__(self) -> str:
        return f"client {self.node}, stretch {self.number}"

    def messages(self) -> list[Message]:
        return [event for event in self if isinstance(event, Message)]

    def views(self) -> list[View]:
        return [event for event in self if isinstance(event, View)]

    def rings(self) -> dict[str, int]:
        """Where each ring begins."""
        return {event.ring: place for place, event in enumerate(self) if isinstance(event, Ring)}

    def name(self) -> str:
        """The name that this client had."""
        own = (message.sender for message in self.messages() if message.key[0] == self.node)
        listed = (m for v in self.views() for m in v.members if m.startswith(f"{self.node}:"))
        return next(own, None) or next(listed, "?")


class Client:
    """All that one client wrote down."""

    def __init__(self, file: Path) -> None:
        self.node = int(file.suffix[1:])
        self.has_finished = False
        self.places: dict[Key, int] = {}
        """At which place it got each message."""
        self._all = [Stretch(self.node, 0)]
        with file.open() as lines:
            for line in lines:
                self._read(*json.loads(line))
        last = self._all[-1]
        ends = [place for place, event in enumerate(last) if isinstance(event, End)]
        if ends:  # behind the last one clients end, each in its own time
            del last[ends[-1] + 1 :]
        for stretch in self._all:
            # Who waits to be let in hears of rings already: that says nothing.
            while stretch and isinstance(stretch[0], Ring):
                del stretch[0]
        self.stretches = [stretch for stretch in self._all if stretch]

    def _read(self, at: float, what: str, *values: object) -> None:
        stretch = self._all[-1]
        match what, values:
            case "message", (str(sender), int(author), int(number), bool(safe), bool(whole)):
                stretch.append(Message(at, sender, (author, number, safe), whole))
            case "view", (list(members), list(joined), list(left)):
                stretch.append(View(at, frozenset(members), frozenset(joined), frozenset(left)))
            case "ring", (str(ring),):
                stretch.append(Ring(at, ring))
            case "end", _:
                stretch.append(End(at))
            case (("lost" | "gap"), _):
                stretch.is_lost = True
                self._all.append(Stretch(self.node, len(self._all)))
            case "finished", _:
                self.has_finished = True


class Judge:
    """`violations` by rule, `counts` of what was looked at, and `notes` for a person."""

    def __init__(self, folder: Path) -> None:
        self.violations: defaultdict[str, list[str]] = defaultdict(list)
        self.counts: Counter[str] = Counter()
        self._clients = [Client(file) for file in sorted(folder.glob("events.*"))]
        for client in self._clients:
            self._judge_alone(client)
        for one, two in combinations(self._clients, 2):
            self._judge_order(one, two)
            for mine, theirs in product(one.stretches, two.stretches):
                self._compare(mine, theirs)

    # -- one client -----------------------------------------------------------------------------

    def _judge_alone(self, client: Client) -> None:
        if not client.has_finished:
            self.violations["calm end"].append(f"client {client.node} did not end by itself")
        for stretch in client.stretches:
            self._judge_start(stretch)
            self._judge_stretch(stretch, client.places)
        if sum(isinstance(event, End) for event in client.stretches[-1]) < len(self._clients):
            self.violations["calm end"].append(f"client {client.node} did not hear all at the end")

    def _judge_start(self, stretch: Stretch) -> None:
        self.counts["stretches"] += 1
        first = next((event for event in stretch if isinstance(event, Message | View)), None)
        if first is None:
            return
        prefix = f"{stretch.node}:"
        if not isinstance(first, View) or not any(m.startswith(prefix) for m in first.joined):
            self.violations["fresh start"].append(f"{stretch}: {first}")
        elif stretch.number:
            self.counts["first view after a gap names nobody else"] += len(first.members) == 1

    def _judge_stretch(self, stretch: Stretch, places: dict[Key, int]) -> None:
        last: dict[str, int] = {}
        for event in stretch:
            match event:
                case View():
                    self.counts["views"] += 1
                    for member in event.changed:
                        last.pop(member, None)
                case Ring():
                    self.counts["rings"] += 1
                case Message(at, sender, key, whole):
                    self.counts["messages"] += 1
                    if not whole:
                        self.violations["whole"].append(f"{stretch}: {event}")
                    if key in places:
                        self.violations["once"].append(f"{stretch}: {key} again at {at}")
                    places[key] = len(places)
                    before = last.get(sender, key[1] - 1)
                    if before != key[1] - 1:
                        text = f"{stretch}, at {at}: from {sender} {key[1]} after {before}"
                        self.violations["no hole"].append(text)
                    last[sender] = key[1]

    # -- two clients ----------------------------------------------------------------------------

    def _judge_order(self, one: Client, two: Client) -> None:
        common = sorted(one.places.keys() & two.places.keys(), key=one.places.__getitem__)
        self.counts["pairs of messages in order"] += len(common)
        for first, second in pairwise(common):
            if two.places[second] < two.places[first]:
                text = f"clients {one.node} and {two.node} at {second}"
                self.violations["one order"].append(text)
                return

    def _compare(self, one: Stretch, two: Stretch) -> None:
        """What lies between each two rings that both were in."""
        rings = one.rings(), two.rings()
        common = [ring for ring in rings[0] if ring in rings[1]]
        for here, there in pairwise([*common, None]):
            assert here is not None
            parts = [
                stretch[places[here] : places[there] if there else len(stretch)]
                for stretch, places in zip((one, two), rings, strict=True)
            ]
            where = f"{one} and {two}, ring {here} to {there}"
            if not self._cut_to_company((one, two), (rings[0][here], rings[1][here]), parts):
                self.counts["never met in the group"] += 1
            elif there or not (one.is_lost or two.is_lost):
                self._compare_survivors(where, (one.name(), two.name()), parts)
            else:
                self._compare_with_killed(here, where, (one, two), parts)
                self._compare_with_killed(here, where, (two, one), parts[::-1])

    def _cut_to_company(
        self, pair: tuple[Stretch, Stretch], begins: tuple[int, int], parts: list[list[Event]]
    ) -> bool:
        """Who joined in the middle of the ring is compared from its join on.

        False when they were never in the group together: some are gone before they see it.
        """
        met = True
        for k, stretch in enumerate(pair):
            other = pair[1 - k]
            name, first = other.name(), next(iter(other.views()), None)
            before = [event for event in stretch[: begins[k]] if isinstance(event, View)]
            changes = [
                (place, event)
                for place, event in enumerate(parts[k])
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
                text = f"{where}: one saw the other leave, not the other way round {parted}"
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
        self, ring: str, where: str, pair: tuple[Stretch, Stretch], parts: list[list[Event]]
    ) -> None:
        """The first one's daemon may have been killed in this ring, the second may live on."""
        killed, alive = pair
        moved = [any(isinstance(e, Ring) and e.ring != ring for e in part) for part in parts]
        if not killed.is_lost or (alive.is_lost and not moved[1]):
            return
        if moved[0]:  # the other was gone before the end
            self.counts["moves apart"] += 1
            return
        got, rest = _keys(parts[0]), set(_keys(parts[1]))
        missing = [key for key in got if key not in rest]
        self.counts["last messages compared"] += len(got)
        self.counts["agreed, only got beside a killed daemon"] += sum(not k[2] for k in missing)
        safe = [key for key in missing if key[2]]
        if safe:
            text = f"{where}: {killed} got {safe[:5]} ({len(safe)}), {alive} never did"
            self.violations["safe"].append(text)


def _keys(events: list[Event]) -> list[Key]:
    return [event.key for event in events if isinstance(event, Message)]
