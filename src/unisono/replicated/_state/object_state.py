"""An object's bookkeeping, which is the same on every member, whether or not it has the class.

It decides who may open the object, which commands are enabled and which effects count as correct.
"""

from collections import Counter
from collections.abc import Collection

from msgspec import Struct, field, msgpack
from msgspec.structs import replace

from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._limits import (
    HISTORY_BYTES_MIN,
    IDLE_HISTORY_BYTES,
    RELEASES_BYTES_MAX,
)
from unisono.replicated._state.builtin_types import describe_commands, list_commands
from unisono.replicated._state.history import DIGEST_BYTES, Enable, Verdict
from unisono.replicated._state.leases import is_remote
from unisono.replicated._state.memory import Footprint
from unisono.replicated._state.operations import Vote
from unisono.replicated._state.program import (
    Program,
    decode_program,
    find_difference,
    list_common_commands,
)


class ObjectState(Struct, array_like=True):
    """A row of the catalog."""

    name: bytes
    is_builtin: bool
    program: Program
    """The class, with every command that any release of its current version has declared."""
    holders: dict[bytes, bytes] = {}
    """The class fingerprint of each client that has the object open, oldest first."""
    enabled: tuple[str, ...] | None = None
    """The commands that may run, or None if that has yet to be determined."""
    writers: list[bytes] = []
    """The clients that have sent commands, and whose departure the object has not seen yet."""
    position: int = 0
    verified: int = 0
    """The position up to which the holders have agreed on the effects."""
    votes: dict[bytes, bytes] = {}
    """The digests of the steps after `verified`, by holder. All cover the same steps."""
    written: int = 0
    """The position of the last batch."""
    published: int = 0
    """The position of the last image that was published."""
    image_bytes: int = 0
    """The size of that image."""
    step_bytes: int = 0
    """The size of the steps since then."""
    is_image_requested: bool = False
    footprint: Footprint = field(default_factory=Footprint)
    program_bytes: int = 0
    """The size of `program` and of the holders' fingerprints."""
    level: int = NO_LEVEL
    """The format level, which determines the commands of a built-in type."""
    changes: int = 0
    """The number of operations and views that a user class has seen."""
    origin: int = 0
    """The position at which a user class began. It tells apart successive objects of one name."""
    history_bytes: int = 0
    """The size with which the catalog has last counted the watch history of a `Dict`."""
    history_epoch: int = 0
    """When that size last changed, as `ObjectTable` measures time."""

    def start_at(self, origin: int) -> None:
        """Make the steps and changes of a new object count from `origin`."""
        self.origin = self.position = self.verified = self.written = self.published = origin
        self.changes = self.footprint.image_position = origin

    def advance(self) -> int:
        """Return the position of a new step."""
        self.position += 1
        return self.position

    # -- compatibility -----------------------------------------------------------------------------

    def find_refusal(self, fingerprint: bytes, *, is_builtin: bool, client: bytes = b"") -> str:
        """Return why `client` cannot open the object with a class, or an empty string if it can."""
        stored, candidate = self.program, decode_program(fingerprint)
        if stored.name == candidate.name and is_builtin != self.is_builtin:
            origin = "the built-in" if self.is_builtin else "an application's own"
            return f"this name is used for {origin} {stored.name}: choose another name"
        if not self.holders and _rank(candidate) > _rank(stored):
            stored = replace(stored, version=candidate.version, commands={})
        if reason := find_difference(msgpack.encode(stored), fingerprint):
            return reason
        if is_remote(client) and not self._has_room_for(fingerprint, stored, candidate):
            return (
                f"clients have opened it with too many different releases of {stored.name}: use "
                "the release that the members have, or declare a new version"
            )
        return ""

    def _has_room_for(self, fingerprint: bytes, stored: Program, candidate: Program) -> bool:
        """Bound what every later `Open` and `Close` has to decode."""
        releases = {*self.holders.values()}
        if fingerprint in releases:
            return True
        is_new = not candidate.commands.keys() <= stored.commands.keys()
        sizes = sum(map(len, releases)), len(msgpack.encode(stored)) if is_new else 0
        return max(sizes) + len(fingerprint) <= RELEASES_BYTES_MAX

    def add_holder(self, client: bytes, fingerprint: bytes) -> None:
        """Register a holder that `find_refusal` has accepted."""
        program = decode_program(fingerprint)
        if program.version == self.program.version:
            program = replace(program, commands=self.program.commands | program.commands)
        else:
            self.enabled = None
        self.program = program
        self.holders[client] = fingerprint

    def measure_programs(self) -> None:
        """Update `program_bytes` after the holders have changed."""
        self.program_bytes = len(msgpack.encode(self.program))
        self.program_bytes += sum(map(len, self.holders.values()))

    def update_enabled(self) -> Enable | None:
        """Return a step if the commands that all holders have are no longer the same.

        A remote client can hold back a new command, but cannot take one away from the members.
        A built-in type has the commands of the format level instead, whoever holds it.
        """
        if self.is_builtin:
            return self._enable_level()
        if not self.holders:
            return None
        names = {*list_common_commands(self.holders.values())}
        if hosts := [each for client, each in self.holders.items() if not is_remote(client)]:
            names |= {*list_common_commands(hosts)} & {*(self.enabled or ())}
        common = tuple(sorted(names))
        if common == self.enabled:
            return None
        self.enabled = common
        return Enable(self.advance(), {name: self.program.commands[name] for name in common})

    def _enable_level(self) -> Enable | None:
        names = list_commands(self.program.name, self.level)
        if names == self.enabled:
            return None
        self.enabled = names
        return Enable(self.advance(), describe_commands(self.program.name, self.level))

    # -- verification ------------------------------------------------------------------------------

    @property
    def ballot_size(self) -> int:
        """The number of steps that are being voted on, or 0."""
        return len(next(iter(self.votes.values()), b"")) // DIGEST_BYTES

    def required_ballot_size(self, client: bytes) -> int:
        """Return the number of steps on which `client` has to vote, or 0 if it may choose.

        Remote clients do not bind a member. They could otherwise hold it to one step per ballot.
        """
        return self.ballot_size if is_remote(client) or not all(map(is_remote, self.votes)) else 0

    def add_vote(self, client: bytes, vote: Vote) -> bool:
        """Record a vote. Return False if it is out of date or invalid."""
        size, remainder = divmod(len(vote.digests), DIGEST_BYTES)
        if client not in self.holders or vote.start != self.verified or remainder:
            return False
        required = self.required_ballot_size(client)
        if not 0 < size <= self.position - self.verified or required not in (0, size):
            return False
        if size != self.ballot_size:
            self.votes = {}
        self.votes.setdefault(client, vote.digests)
        return True

    def decide(self, participants: Collection[bytes], *, is_final: bool = False) -> Verdict | None:
        """Return the verdict once most holders agree or all have voted. The earliest wins a tie.

        Remote clients are never waited for. If a member holds the object, their votes only start a
        ballot.
        """
        members = self.holders.keys() & participants
        votes = {key: each for key, each in self.votes.items() if not (members and is_remote(key))}
        if not votes:
            return None
        voters = members | votes.keys()
        ((digests, count),) = Counter(votes.values()).most_common(1)
        if not (is_final or 2 * count > len(voters) or len(votes) == len(voters)):
            return None
        self.verified += self.ballot_size
        self.votes = {}
        return Verdict(self.verified, digests)

    @property
    def needs_image(self) -> bool:
        """Whether a holder should publish an image."""
        return self.is_image_requested or self.step_bytes > max(HISTORY_BYTES_MIN, self.image_bytes)

    @property
    def has_long_history(self) -> bool:
        """Whether an image would probably free a good part of the object's memory."""
        return self.step_bytes > max(IDLE_HISTORY_BYTES, self.image_bytes)


def _rank(program: Program) -> tuple[bool, int]:
    return program.version is not None, program.version or 0
