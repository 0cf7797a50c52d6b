"""A connection that moves from member to member until it finds one that can commit. No I/O.

`ClusterPin` keeps it with one cluster, and lets it follow only a recovery of that cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NamedTuple, Protocol

from unisono._base.errors import (
    ClusterError,
    ConfigError,
    CsError,
    PermissionDenied,
    Unavailable,
    WireError,
)
from unisono._base.version import VERSION
from unisono._os.entropy import random_bytes
from unisono._os.lease_host import lease_host
from unisono.replication.levels import LEVELS
from unisono.store.client.remote.dial import Wait
from unisono.store.wire import messages
from unisono.store.wire.addresses import is_tcp
from unisono.store.wire.messages import Refusal, Status, encode_frame, take_from_member

SEARCH_SECONDS: Final = 10.0
"""How long a client that finds only another cluster waits for its own before calls fail."""


class UnrelatedCluster(ConfigError):
    """A member's cluster has none of the data of the client's own, and knows none of its locks."""


class ClusterPin:
    """What the members that have served a client have said about their cluster."""

    def __init__(self, namespace: str | None) -> None:
        self.gives_up_at = inf
        self._namespace = namespace
        self._name: str | None = None
        self._own: Status | None = None

    def admit(self, status: Status, now: float, *, is_last_resort: bool) -> Exception | None:
        """Return why a member is the wrong one, or else record its cluster.

        `is_last_resort` says that all other members have been tried in vain.
        """
        if reason := self._check_names(status.cluster_name, status.namespace):
            return ConfigError(reason)
        if status.problem:
            return None
        if (own := self._own) and own.cluster != status.cluster:
            ids = f"ID {status.cluster.hex()}, not {own.cluster.hex()}"
            problem = f"the member belongs to another cluster ({ids})"
            if refusal := _check_successor(status, own, problem):
                self.gives_up_at = min(self.gives_up_at, now + SEARCH_SECONDS)
                return refusal
            if not is_last_resort:
                return OSError(problem)
        self._own, self.gives_up_at = status, inf
        return None

    def _check_names(self, name: str, namespace: str) -> str:
        if self._namespace not in {None, namespace}:
            return f"the member serves namespace {namespace!r}, not {self._namespace!r}"
        if self._name not in {None, name}:
            return f"the member belongs to cluster {name!r}, not {self._name!r}"
        self._name, self._namespace = name, namespace
        return ""


def _check_successor(other: Status, own: Status, problem: str) -> ConfigError | None:
    """Return why another cluster cannot replace the client's own, unless it is a recovery of it.

    A known address proves nothing: members that start on empty directories have the same ones.
    """
    remedy = "restart this program, or call connect() again, to use that cluster"
    if other.cluster == own.predecessor:
        return ConfigError(f"{problem}, from which this client's cluster was created: {remedy}")
    if other.predecessor not in {own.cluster, own.predecessor} - {b""}:
        return UnrelatedCluster(
            f"{problem}, which is unrelated and lacks this client's data: give the members their "
            f"data directories back, restore a backup, or else {remedy}"
        )
    if other.voters < own.voters and other.is_restored:
        return ConfigError(f"{problem}, which has fewer voters and may be a drill: {remedy}")
    return None


TICK_SECONDS: Final = 0.25
"""The unit of the timeouts below. Ticks do not pass while this process is blocked or paused."""
IDLE_TICKS: Final = 8
"""The interval between pings while no answer is due."""
FAILOVER_TICKS: Final = 4
"""How long a member may be silent or unable to commit, if there is another one to try."""
STALLED_TICKS_MAX: Final = 10
"""How long a member that reports no problem may leave requests unanswered, if there is another."""
THROTTLED_TICKS_MAX: Final = 40
"""The same for a member that says that it is holding them back."""
SILENT_TICKS_MAX: Final = 24
"""How long the only member may be silent before the connection is replaced."""
TIMEOUT_FACTOR_MAX: Final = 4
"""The timeouts double after each round in vain, so that a crowd does not keep members too busy."""
SLOWNESS_MAX: Final = 8
"""They also grow with the time that the last handshake took, or double if it was abandoned."""
ANSWER_SLOWNESS_MAX: Final = 3
"""How far they grow with the time that answers take. A holder must still be able to fail over."""
BALANCED_MEMBERS: Final = 3
"""How many members a client's only TCP address counts as, once it has led to different ones."""
PROBE_SECONDS: Final = 1.0
"""The time without an answer after which a member has to answer a ping before it gets a write."""
DISTANCE_PINGS: Final = 8
RETRY_SECONDS_MIN: Final = 0.02
RETRY_SECONDS_MAX: Final = 0.5
LOCAL_RETRY_SECONDS_MAX: Final = 0.2
NO_STATUS: Final = messages.Status(0, 0.0, "", False, "", "", b"", 10.0)
_PING: Final = messages.Ping(0)
"""No other request has this ID."""
_STOPPING: Final = "the member is stopping"


class Target(NamedTuple):
    """A member: an address, and which of the IP addresses of its host name."""

    address: str
    turn: int = 0


class Transport(Protocol):
    """One connection of a driver. Its methods never call the channel."""

    wait: Wait
    """What its driver polls for."""

    def close(self) -> None:
        """Stop connecting, or disconnect. The channel gets no further calls."""


class User(Protocol):
    """The sender of a channel's requests."""

    @property
    def is_owed(self) -> bool:
        """Whether a request is outstanding that a healthy member answers promptly."""

    def on_answer(self, answer: messages.Reply | messages.Failed) -> None:
        """Handle the outcome of a request. Raises WireError."""

    def on_disconnected(self) -> None:
        """Prepare to send the outstanding requests again."""

    def on_refused(self, error: Exception) -> None:
        """Handle a failure that trying again will not cure."""


class Roster:
    """What the channels of one client know about the members."""

    def __init__(
        self,
        addresses: Sequence[str],
        namespace: str | None,
        count: Callable[[str], int],
        connect: Callable[[Channel], Transport],
    ) -> None:
        """`count` returns the number of IP addresses that are known for an address."""
        self.addresses = [*addresses]
        if len(addresses) > 1 and all(map(is_tcp, addresses)):  # spread clients over the members
            self.addresses.sort(key=lambda _: random_bytes(4))
        self.pin = ClusterPin(namespace)
        self.host = lease_host.get()
        self.connect = connect
        self.cluster_id = b""
        self.on_replaced: Callable[[Channel], object] = lambda channel: None
        self.poll_credentials: Callable[[], int] = int
        """Returns a number that changes when the client has been given other credentials."""
        self.describe: Callable[[str, int], str] = lambda address, _turn: address
        """Returns the name of a `Target` in messages."""
        self.advice = ""
        """What to tell the user if no member answers."""
        self.explain_absence: Callable[[], str] = str
        """Returns why it is pointless to wait for a missing socket, or "" if it may yet appear."""
        self.versions = LEVELS, VERSION
        self._count = count
        self._first_node: int | None = None
        self._has_met_several = False
        self.may_reach_others = False
        """Whether the cluster has other voters, to which a TCP address may lead as well."""

    def list_members(self) -> list[Target]:
        """Return the members that can be told apart by their addresses."""
        return [Target(x, turn) for x in self.addresses for turn in range(self._count(x))]

    def list_targets(self) -> list[Target]:
        """Return the members in the order in which they are tried."""
        targets = self.list_members()
        if len(targets) == 1 and self.may_reach_others and self._has_met_several:
            return [Target(self.addresses[0], turn) for turn in range(BALANCED_MEMBERS)]
        return targets

    def admit(self, channel: Channel, status: messages.Status) -> Exception | None:
        """Return why a member is the wrong one, or else record its cluster."""
        is_last_resort = {*channel.problems, channel.target}.issuperset(self.list_targets())
        address, now = channel.target.address, self.host.clock()
        error = self.pin.admit(status, now, is_last_resort=is_last_resort)
        if not error:
            self._first_node = self._first_node or status.node_id
            self._has_met_several |= status.node_id != self._first_node
            self.may_reach_others = is_tcp(address) and status.voters != 1  # 0 if it has no data
        if error or status.problem:
            return error
        if self.cluster_id not in {b"", status.cluster}:
            self.on_replaced(channel)
        self.cluster_id = status.cluster
        return None


class _Watch:
    """Counts the consecutive ticks in which one connection has been of no use."""

    def __init__(self) -> None:
        self.silent = self.unavailable = self.stalled = self.age = 0
        self.is_throttled = self.is_pinging = self.is_queued = False
        self.is_proven = False
        """Whether it has been of use since the last tick, so that further answers tell nothing."""
        self.pinged_at = -inf
        self.distance, self.samples = inf, 0
        """The shortest round trip of a ping, and the number of pings sent to measure it."""
        self.credentials = 0
        self.is_outdated = False
        """Whether the credentials have changed, so that only the answers due are waited for."""
        self.successor: Target | None = None

    def judge(
        self, problem: str, factor: int, slowness: int, *, has_alternative: bool
    ) -> Exception | None:
        factor = max(factor, slowness)
        if self.is_queued:
            factor = SLOWNESS_MAX
        if self.silent > max(
            FAILOVER_TICKS * factor + 1, 0 if has_alternative else SILENT_TICKS_MAX
        ):
            return TimeoutError("no answer")
        if not has_alternative:
            return None
        if (
            self.stalled
            > (THROTTLED_TICKS_MAX if self.is_throttled else STALLED_TICKS_MAX) * factor
        ):
            return TimeoutError("the member does not execute requests")
        return _NoMajority(problem) if self.unavailable > FAILOVER_TICKS * slowness else None


class _NoMajority(OSError):
    """A member answers, but cannot commit."""


class _Refused(OSError):
    """A member cannot take this client at the moment."""


class Channel:
    """Tries the members in turn, and pauses after each round in vain."""

    def __init__(self, roster: Roster, user: User, *, renews: bool = False) -> None:
        self.renews = renews
        """Whether the channel carries only renewals."""
        self.target = Target(roster.addresses[0])
        self.transport: Transport | None = None
        self.output = bytearray()
        """What the transport has yet to send."""
        self.status = NO_STATUS
        """The latest status of any member."""
        self.is_started = self.is_greeted = False
        self.is_ready = False
        """Whether the member can commit, and accepts new requests."""
        self.has_news = False
        """Set by each event from the driver, and cleared by whoever has acted on it."""
        self.resume_id = 0
        """The ID of the last `Resume`."""
        self.trusted_until = -inf
        """The time after which the member has to answer a `ping` before it gets a write."""
        self.stays = False
        """Whether its member has state that the calls need, so that no other can replace it."""
        self.needs_scout = False
        """Whether it would have left its member by now, if it knew of another."""
        self.due = inf
        """When `on_timer` has to be called."""
        self.problems: dict[Target, str] = {}
        """Why each member that was tried since the last success was of no use."""
        self._responders: set[Target] = set()
        """The members whose problem is not that they are absent."""
        self._roster, self._user, self._now = roster, user, roster.host.clock
        self._is_connected = self._was_useful = False
        self._is_idle = False
        """Whether `due` may be more than a tick away."""
        self._watch, self._input = _Watch(), bytearray()
        self._failures: list[Exception] = []
        self._slowness = 1
        self._delay, self._factor = RETRY_SECONDS_MIN, 1

    @property
    def lacks_majority(self) -> bool:
        """Whether all members have been tried in vain, or the only one has no majority."""
        if self.is_ready or (self.is_greeted and not self.status.lacks_majority):
            return False
        tried = {*self.problems, *[self.target] * self.is_greeted}
        return tried.issuperset(self._list_targets())

    @property
    def reports_outage(self) -> bool:
        """Whether a member is still there, and has said that it cannot commit."""
        return bool(self.status.problem and (self.is_greeted or self._responders))

    @property
    def is_responsive(self) -> bool:
        """Whether the member is ready and has not fallen silent. If not, it is sent no writes."""
        return self.is_ready and not (self._watch.is_pinging and self._now() > self.trusted_until)

    def explain(self) -> str:
        """Return what is wrong with each member, or an empty string if the channel is ready."""
        if self.is_ready:
            return ""
        problems = {**self.problems}
        if all(each.address != self.target.address for each in problems):
            problems[self.target] = "no answer yet"
        if self.is_greeted:
            problems[self.target] = self.status.problem or _STOPPING
        reasons = sorted({f"{self._roster.describe(*x)}: {text}" for x, text in problems.items()})
        if self._roster.advice and not self.is_greeted and self._responders.isdisjoint(problems):
            reasons.append(self._roster.advice)
        return "; ".join(reasons)

    def start(self) -> None:
        """Connect, and stay connected until `stop`."""
        if not self.is_started:
            self._dial()
            self.is_started = True

    def stop(self) -> None:
        """Disconnect, and forget the failures so far."""
        self.is_started, self.due, self._failures = False, inf, []
        self._delay, self._factor = RETRY_SECONDS_MIN, 1
        self.has_news = False
        self.problems.clear()
        self._disconnect()

    def move_to(self, target: Target) -> None:
        """Change members after the next answer that leaves none outstanding."""
        self._watch.successor = None if self.stays else target

    def refresh(self) -> None:
        """Forget which members have failed, because that was too long ago."""
        self.problems.clear()
        self._failures = []

    def send(self, message: messages.FromClient) -> None:
        """Send a message on the current connection."""
        assert self.transport is not None
        self.output += encode_frame(message)
        if self._is_idle:
            self.due, self._is_idle = min(self.due, self._now() + TICK_SECONDS), False

    def measure_distance(self) -> float | None:
        """Return the shortest round trip in seconds, or None while more pings are needed."""
        watch = self._watch
        if watch.samples < DISTANCE_PINGS and not watch.is_pinging:
            watch.samples += 1
            self.ping()
        return None if watch.is_pinging else watch.distance

    def ping(self) -> None:
        """Ask the member for an answer, unless that has been done."""
        if not self._watch.is_pinging:
            self._watch.is_pinging, self._watch.pinged_at = True, self._now()
            self.send(_PING)

    # -- events from the driver --------------------------------------------------------------------

    def on_accepted(self) -> None:
        """Note that the member's host has accepted the connection, and TLS is waiting for it.

        If the last one was closed, so were those of a crowd, and all members have a queue. Renewals
        bypass it. After a timeout, a balancer may have led back to the member that hangs.
        """
        kinds = {*map(type, self._failures)}
        was_closed = bool(kinds) and kinds.isdisjoint((TimeoutError, _NoMajority))
        self._watch.is_queued = was_closed and not self.renews

    def on_connected(self) -> None:
        """Greet the member."""
        self._is_connected, self._watch.silent, self.has_news = True, 0, True
        identity = self._roster.host.identify()
        process = identity.pid, identity.scope
        unused = bytes(messages.SECRET_BYTES), 1
        self.send(messages.Hello(messages.VERSION, *unused, *process, *self._roster.versions))

    def on_progress(self) -> None:
        """Note that a part of a large message has been transferred."""
        self._watch.silent = self._watch.stalled = 0

    def on_input(self, data: bytes | memoryview) -> None:
        """Handle the result of one read, which is far smaller than the largest frame."""
        watch, received = self._watch, self._input
        watch.silent, self.has_news = 0, True
        received += data
        try:
            while received and (message := take_from_member(received)) is not None:
                if isinstance(message, Status):
                    self._on_status(message)
                elif type(message) is Refusal:
                    self._on_refusal(message)
                else:
                    self.trusted_until = self._now() + PROBE_SECONDS
                    if message.id:
                        self._user.on_answer(message)
                    if not (message.id and watch.is_proven):
                        self._rate_answer(watch, message.id)
        except WireError as error:
            self.on_failure(OSError(f"the member violated the protocol: {error}"))
        if received:
            self.on_progress()
        is_leaving = self.status.is_stopping or watch.is_outdated or watch.successor
        if is_leaving and self.is_greeted and not self._user.is_owed:
            if self.status.is_stopping:
                self.on_failure(OSError(_STOPPING))
            else:
                self._redial()

    def on_failure(self, error: Exception) -> None:
        """Give up on the current member."""
        self.has_news = True
        if self._was_useful:
            self._failures, self._delay = [], RETRY_SECONDS_MIN
        if not self.is_ready:  # otherwise the member deserves another attempt before it counts
            self.problems[self.target] = getattr(error, "strerror", "") or str(error)
        is_absent = isinstance(error, OSError) and not isinstance(error, _Refused | PermissionError)
        if not is_absent or (self.is_greeted and not self.is_ready):
            self._responders.add(self.target)
        else:
            self._responders.discard(self.target)
        self._failures.append(error)
        if isinstance(error, TimeoutError) and not self.is_greeted:
            self._slowness = min(2 * self._slowness, SLOWNESS_MAX)
        self._disconnect()
        targets = self._list_targets()
        is_round_over = len(self._failures) >= len(targets)
        if is_round_over:
            self._end_round()
        position = targets.index(self.target) if self.target in targets else -1
        self.target = targets[(position + 1) % len(targets)]
        if not is_round_over:
            self._dial()

    def on_timer(self) -> None:
        """End a pause, or check on the member."""
        if self.transport is None:
            self._dial()
            return
        watch, is_owed = self._watch, self._user.is_owed
        watch.is_proven = False
        if self.is_greeted and watch.credentials != self._roster.poll_credentials():
            if watch.is_outdated or not is_owed:
                self._redial()
                return
            watch.is_outdated, self.is_ready = True, False
        if self._is_connected or is_tcp(self.target.address):  # an embedded member may be busy
            watch.silent, watch.age = watch.silent + 1, watch.age + 1
        watch.unavailable = watch.unavailable + 1 if self.is_greeted and not self.is_ready else 0
        watch.stalled = watch.stalled + 1 if is_owed else 0
        self._is_idle = self.is_ready and not (is_owed or watch.is_pinging)
        self.due = self._now() + TICK_SECONDS * (IDLE_TICKS if self._is_idle else 1)
        problem, members = self.status.problem or _STOPPING, len(self._list_targets())
        if error := watch.judge(problem, self._factor, self._slowness, has_alternative=members > 1):
            self.is_ready = False
            self.on_failure(error)
            return
        self.needs_scout = self._roster.may_reach_others and bool(
            watch.judge(problem, self._factor, self._slowness, has_alternative=True)
        )
        if self.is_greeted and watch.silent > 1:
            self.ping()

    def _rate_answer(self, watch: _Watch, request: int) -> None:
        """Adapt the timeouts to the time that an answer has taken."""
        slowness = min(1 + watch.stalled // 2, ANSWER_SLOWNESS_MAX)
        if request == _PING.id:
            watch.is_pinging, is_useful = False, not self._user.is_owed
            watch.distance = min(watch.distance, self._now() - watch.pinged_at)
        else:
            watch.stalled, watch.is_throttled = 0, False
            is_useful = request != self.resume_id  # a slow request must get longer each round
            watch.is_proven = is_useful and self.is_ready
        if is_useful and self.is_ready:
            self._was_useful, self._factor = True, 1
            if slowness >= self._slowness or watch.age > FAILOVER_TICKS * self._slowness:
                self._slowness, watch.age = slowness, 0

    def _on_status(self, status: messages.Status) -> None:
        if error := self._roster.admit(self, status):
            self.on_failure(error)
            return
        if not self.is_greeted:
            self.trusted_until, self._watch.is_queued = self._now() + PROBE_SECONDS, False
            self._slowness = min(1 + self._watch.age, SLOWNESS_MAX)
        self._watch.is_throttled = self.is_greeted and status == self.status
        self._watch.is_proven = False
        self.status, self.is_greeted = status, True
        self.is_ready = not (status.problem or status.is_stopping)
        self.due = min(self.due, self._now() + TICK_SECONDS)
        if self.is_ready:
            self.problems.clear()

    def _on_refusal(self, refusal: Refusal) -> None:
        self.is_ready = False
        if refusal.code is CsError.MESSAGE_ERROR:  # sending it again would be refused again
            problem = f"{self.target.address} has refused a request: {refusal.reason}"
            self._user.on_refused(ClusterError(refusal.code, problem))
        if refusal.code in {CsError.ACCESS, CsError.SECURITY}:
            self.on_failure(messages.Rejected(refusal.reason))
        elif refusal.code is CsError.VERSION:
            self.on_failure(ClusterError(refusal.code, refusal.reason))
        else:
            self.on_failure(_Refused(refusal.reason))

    # -- reconnection ------------------------------------------------------------------------------

    def _list_targets(self) -> list[Target]:
        return [self.target] if self.stays else self._roster.list_targets()

    def _dial(self) -> None:
        self._watch, self.due = _Watch(), self._now() + TICK_SECONDS
        self._watch.credentials = self._roster.poll_credentials()
        self.transport = self._roster.connect(self)

    def _redial(self) -> None:
        self._failures, self.target = [], self._watch.successor or self.target
        self._disconnect()
        self._dial()

    def _disconnect(self) -> None:
        self.is_ready = self.is_greeted = self._is_connected = self._was_useful = False
        self.needs_scout = False
        if self.transport is not None:
            self.transport.close()
            self.transport = None
        self.output = bytearray()
        self._input.clear()
        self._user.on_disconnected()

    def _end_round(self) -> None:
        failures, self._failures = self._failures, []
        self.due = self._now() + self._delay * (1 + random_bytes(1)[0] / 256) / 2
        delay_max = RETRY_SECONDS_MAX if is_tcp(self.target.address) else LOCAL_RETRY_SECONDS_MAX
        self._delay = min(2 * self._delay, delay_max)
        kinds = {*map(type, failures)}
        if _NoMajority in kinds:  # holders must find the majority soon after it returns
            self._factor = 1
            return
        if TimeoutError in kinds:
            self._factor = min(2 * self._factor, TIMEOUT_FACTOR_MAX)
        lasting = [each for each in failures if not isinstance(each, OSError)]
        is_hopeless = len(lasting) == len(failures) or self._now() >= self._roster.pin.gives_up_at
        if messages.Rejected in kinds:
            self._user.on_refused(PermissionDenied(self.explain()))
        elif lasting and (self.status is NO_STATUS or is_hopeless):
            lasting[-1].args = (self.explain(),)
            self._user.on_refused(lasting[-1])
        elif FileNotFoundError in kinds and self.status is NO_STATUS:
            if absence := self._roster.explain_absence():
                self._user.on_refused(Unavailable(absence))
            else:  # a retry must not probe the daemon each time
                self._roster.explain_absence = str
