"""The replicated state machine of the AIS services.

`unisono.replicated._core` calls `apply`, `snapshot` and `restore`. The daemon collects outputs with
`drain`, evaluates requests without replicating them with `dry_run`, and sends a TICK at `deadline`.

The state is deterministic: it reads no clock and uses no randomness, so equal operations produce
equal states and outputs. Malformed input from a member never raises, and a duplicated request is
executed only once.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from traceback import format_exc
from typing import Any, Final, NamedTuple, cast

from unisono._base.errors import CsError, WireError
from unisono._base.limits import AIS_GROUPS_MAX
from unisono.ais._limits import (
    AIS_FAULTS_MAX,
    AIS_FORMER_CONNECTIONS_MAX,
    AIS_FORMER_NS,
    AIS_REQUEST_BYTES_MAX,
)
from unisono.ais._services.ckpt import Checkpoints
from unisono.ais._services.collection import Collection, Handlers, SeriesHandlers
from unisono.ais._services.context import Connection, Context, Former, Pending, Refused, Valid
from unisono.ais._services.evt import Channels
from unisono.ais._services.groups import Groups
from unisono.ais._services.lck import Resources
from unisono.ais._services.msg import Queues
from unisono.ais._services.nodes import find_rule, recognise, somebody_on
from unisono.ais._services.policy import check_entries, decide
from unisono.ais._wire.identity import ANY, ConnectionId, NodeRule, Principal, Right, Trust
from unisono.ais._wire.messages import (
    DONE,
    VERSION,
    Digest,
    Input,
    Members,
    Operation,
    Part,
    decode_message,
    decode_operation,
    encode_message,
)
from unisono.ais._wire.objects import (
    END,
    Answer,
    AskLimits,
    AskObjects,
    AskOutcome,
    Audit,
    Cancel,
    Close,
    Closed,
    Done,
    Fate,
    Kind,
    Limits,
    MayAsk,
    Objects,
    Outcome,
    Output,
    Quota,
    Replies,
    Reply,
    SetPolicy,
    Settings,
    Unlink,
    Verdict,
    later,
)
from unisono.ais._wire.records import decode, encode
from unisono.ais._wire.series import Series, decode_run

COLLECTIONS: Final = (Checkpoints, Channels, Queues, Groups, Resources)
FAULT: Final = b"internal service error; see the daemon's log"
_COMMON: Final = 0
_CONNECTION: Final = 255
_FORMER: Final = 254
_HANDLED: Final = Pending(0, 0)
_TIME_MAX: Final = END // 2
"""The upper bound on operation times, which leaves room to add durations."""


class _Shared(NamedTuple):
    """The first record of a snapshot."""

    version: int
    now: int
    last_id: int
    settings: Settings


class _Known(NamedTuple):
    """The snapshot record of a connection."""

    ident: ConnectionId
    connection: Connection


class _Gone(NamedTuple):
    """The snapshot record of a lost connection."""

    ident: ConnectionId
    former: Former


class State:
    """One replica of the state that all AIS daemons share."""

    def __init__(self, node: int = 0, rules: tuple[NodeRule, ...] = ()) -> None:
        """Create an empty state.

        Args:
            node: The node for whose clients outputs are produced, or 0 for all nodes.
            rules: The node rules, which must be identical on all replicas.
        """
        self._node = node
        self._rules = rules
        self._begin_anew()
        self.rejected = 0
        """The number of operations rejected as malformed or forged."""
        self.faults: deque[str] = deque(maxlen=AIS_FAULTS_MAX)
        """Tracebacks of internal errors, for the log. All replicas hit the same ones and continue.
        """
        self.compared: deque[tuple[Operation, Part | Digest]] = deque()
        """Operations for the daemon's `Comparison`. Each must be consumed before the next `apply`.
        """

    def _begin_anew(self) -> None:
        self.context = Context(self._node)
        self.collections: dict[int, Collection[Any]] = self.context.collections
        self.collections.update({each.kind: each(self.context) for each in COLLECTIONS})
        self._handlers: Handlers = {
            request: handle
            for collection in self.collections.values()
            for request, handle in collection.handlers().items()
        }
        self._series_handlers: SeriesHandlers = {
            request: handle
            for collection in self.collections.values()
            for request, handle in collection.series_handlers().items()
        }
        self._handlers |= {
            Close: self._close,
            Cancel: self._cancel,
            Unlink: self._unlink,
            SetPolicy: self._set_policy,
            MayAsk: self._may,
            AskObjects: self._list,
            AskOutcome: self._find_outcome,
            AskLimits: lambda *_: Limits(self.context.settings.limits),
        }

    # -- Operations --------------------------------------------------------------------------------

    def apply(
        self,
        operation: bytes,
        writer: int = 0,
        round_name: bytes = b"",
        members: tuple[int, ...] = (),
    ) -> None:
        """Apply the next operation in the total order.

        Args:
            operation: The encoded operation.
            writer: The sending node according to the group, or 0 to accept any.
            round_name: The replica's current view ID. A MEMBERS operation from another view is
                ignored.
            members: The nodes in the current view. If empty, MEMBERS operations are not verified.
        """
        try:
            decoded = decode_operation(operation)
            if writer not in (0, decoded.connection.node):
                raise WireError(
                    f"node {writer} sent an operation for a client of node "
                    f"{decoded.connection.node}"
                )
            self._apply(decoded, round_name, members)
            self._advance(self.context.now)  # expire deadlines just set in the past
        except WireError as reason:
            self.rejected += 1  # all replicas reject it alike
            if writer:
                accused = somebody_on(writer)
                told = Audit(accused, None, b"write", b"", 0, True, str(reason).encode())
                self.context.outputs.append(told)
        except Exception:  # noqa: BLE001  # would otherwise crash every daemon at once
            self.faults.append(format_exc())

    def _apply(self, operation: Operation, now_in: bytes, members: tuple[int, ...]) -> None:
        if not 0 <= operation.time < _TIME_MAX:
            raise WireError(
                f"invalid operation time {operation.time}: expected 0 to {_TIME_MAX - 1}"
            )
        self._advance(operation.time)
        origin = operation.connection
        match operation.input:
            case Input.REQUEST | Input.REQUESTS:
                self._on_requests(operation)
            case Input.CONNECT:
                self._on_connect(origin, decode(Principal, operation.body))
            case Input.DISCONNECT:
                self._leave(each for each in (origin,) if each in self.context.connections)
            case Input.MEMBERS:
                nodes, true_in = decode(Members, operation.body)
                if true_in == now_in and members not in ((), nodes):
                    raise WireError(
                        f"node {origin.node} reported members {nodes}, expected {members}"
                    )
                if true_in == now_in:
                    gone = [
                        each
                        for each in self.connections
                        if each.node not in nodes
                        or (each.node == origin.node and each.incarnation < origin.incarnation)
                    ]
                    self._leave(gone, may_return=True)
            case Input.SETTINGS:
                if find_rule(origin.node, self._rules).trust != Trust.FULL:
                    raise WireError(f"node {origin.node} is not trusted to change the settings")
                self._configure(check_settings(decode(Settings, operation.body)))
            case Input.TICK:
                pass
            case Input.COMPARE:
                self.compared.append((operation, decode(Part, operation.body)))
            case Input.DIGEST:
                self.compared.append((operation, decode(Digest, operation.body)))
            case _:
                raise WireError(f"unknown operation type {operation.input}")

    def _configure(self, settings: Settings) -> None:
        former = self.context.settings
        if settings.version >= former.version:
            self.context.settings = settings
            if former.is_permissive and not settings.is_permissive:
                for collection in self.collections.values():
                    for found in tuple(collection.objects.values()):
                        collection.end_denied(found)

    def _advance(self, time: int) -> None:
        """Advance the cluster time, which never decreases, and process the deadlines now due."""
        context = self.context
        time, has_ended = max(time, context.now), False
        while context.deadlines.is_due(time) and (due := context.deadlines.next()) <= time:
            context.now = max(context.now, due)
            key, has_ended = context.deadlines.take_due(due), True
            assert key is not None
            kind, ident, what, name = key
            try:
                if found := self.collections[kind].objects.get(ident):
                    self.collections[kind].expire(found, what, name)
            except Exception:  # noqa: BLE001  # see `apply`; the operation continues
                self.faults.append(format_exc())
        if has_ended:
            cast("Checkpoints", self.collections[Kind.CHECKPOINT]).tell_expired()
        context.now = time
        self._forget_former()

    def _on_connect(self, ident: ConnectionId, who: Principal) -> None:
        if who.node != ident.node:
            raise WireError(f"node {ident.node} reported a client of node {who.node}")
        if ident in self.context.connections:
            return
        rule = find_rule(ident.node, self._rules)
        who = recognise(who, rule)
        if rule.trust == Trust.DENY:
            reason = b"clients of this node are denied by node.trust"
            self.context.outputs.append(Audit(who, None, b"connect", b"", 0, True, reason))
            self.context.notify(ident, Closed(0, reason))
            return
        try:
            self.context.check_quota(who, Quota.CONNECTIONS)
        except Refused as refused:
            self.context.notify(ident, Closed(0, refused.reason.encode()))
            return
        self.context.connections[ident] = Connection(who, 0, {}, {}, {})
        self.context.use(who, Quota.CONNECTIONS)

    def _leave(self, gone: Iterable[ConnectionId], *, may_return: bool = False) -> None:
        """Remove connections and release everything that they held, atomically.

        If `may_return` is set, only their daemon was lost, and their responses are kept so that the
        clients can query the outcomes.
        """
        context = self.context
        leaving = [(ident, context.connections[ident]) for ident in sorted(gone)]
        waits = [(ident, *each) for ident, who in leaving for each in who.pending.items()]
        for _, connection in leaving:
            connection.pending.clear()  # so that none of them is granted anything
        for wait in waits:
            self._end_wait(*wait)
        for ident, connection in leaving:
            for handle in sorted(connection.handles):
                self._collection_of(handle).close(handle)
            del context.connections[ident]
            context.use(connection.principal, Quota.CONNECTIONS, -1)
            if may_return:
                context.former[ident] = Former(connection, later(context.now, AIS_FORMER_NS))
            else:
                context.forget_answers(connection, connection.last)

    def _forget_former(self) -> None:
        """Discard lost connections that have expired or exceed the limit."""
        former = self.context.former
        while former:
            ident, oldest = next(iter(former.items()))
            if oldest.until > self.context.now and len(former) <= AIS_FORMER_CONNECTIONS_MAX:
                break
            del former[ident]
            self.context.forget_answers(oldest.connection, oldest.connection.last)

    # -- Requests ----------------------------------------------------------------------------------

    def _on_requests(self, operation: Operation) -> None:
        ident = operation.connection
        connection = self.context.connections.get(ident)
        if connection is None:
            return  # the client disconnected while this was in flight
        self.context.forget_answers(connection, operation.confirmed)
        if operation.input == Input.REQUEST:
            self._on_request(ident, connection, operation.sequence, operation.body)
            return
        sequence = operation.sequence
        for series in decode_run(operation.body):
            done = self._on_series(ident, connection, sequence, series) if series.strings else 0
            for number, body in enumerate(series.split(done), sequence + done):
                self._on_request(ident, connection, number, body)
            sequence += series.messages

    def _on_series(
        self, ident: ConnectionId, connection: Connection, sequence: int, series: Series
    ) -> int:
        """Execute a series in bulk and return how many of its requests were handled.

        The caller executes the remaining ones individually.
        """
        context = self.context
        if sequence <= connection.last or not context.has_space_for_answer(
            connection, count=series.messages
        ):
            return 0
        try:
            request = self._read(series.first)
            answers = self._series_handlers[type(request)](ident, request, series.strings)
        except (Refused, WireError):
            return 0
        except Exception:  # noqa: BLE001  # see `apply`; some may have been executed
            self.faults.append(format_exc())
            answers = [Answer(CsError.LIBRARY, FAULT)] * series.messages
        if answers:
            connection.last = sequence + len(answers) - 1
            connection.answers.update(enumerate(answers, sequence))
            if context.is_here(ident):
                context.outputs.append(Replies(ident, sequence, answers))
        return len(answers)

    def _on_request(
        self, ident: ConnectionId, connection: Connection, sequence: int, body: bytes
    ) -> None:
        context = self.context
        if sequence <= connection.last:
            if answer := connection.answers.get(sequence):
                if context.is_here(ident):
                    context.outputs.append(Reply(ident, sequence, answer))
            return
        if not context.has_space_for_answer(connection):
            refusal = Answer(CsError.TRY_AGAIN, b"too many unacknowledged responses")
            if context.is_here(ident):  # not recorded, so the client may retry
                context.outputs.append(Reply(ident, sequence, refusal))
            return
        connection.last = sequence
        connection.pending[sequence] = _HANDLED
        result: Any
        try:
            result = self._handle(ident, body)
        except Refused as refused:
            result = refused
        except Exception:  # noqa: BLE001  # see `apply`; the client still needs a response
            self.faults.append(format_exc())
            result = Refused(CsError.LIBRARY, FAULT.decode())
        if isinstance(result, Pending):
            connection.pending[sequence] = result
        else:
            context.answer(ident, sequence, result)

    def _handle(self, connection: ConnectionId, data: bytes) -> Any:
        request = self._read(data)
        return self._handlers[type(request)](connection, request)

    def _read(self, data: bytes) -> Any:
        """Decode and validate a request, or raise `RequestError`."""
        if len(data) > AIS_REQUEST_BYTES_MAX:
            raise Refused(
                CsError.TOO_BIG,
                f"request too large: {len(data)} bytes (maximum {AIS_REQUEST_BYTES_MAX})",
            )
        try:
            request = decode_message(data)
        except WireError as reason:
            raise Refused(CsError.INVALID_PARAM, str(reason))
        check_entries(request)
        if type(request) not in self._handlers:
            raise Refused(
                CsError.INVALID_PARAM, f"message type {type(request).__name__} is not a request"
            )
        return request

    def _collection_of(self, handle: int) -> Collection[Any]:
        return next(each for each in self.collections.values() if handle in each.by_handle)

    def _close(self, connection: ConnectionId, request: Close) -> Done:
        if request.handle not in self.context.connections[connection].handles:
            raise Refused(CsError.BAD_HANDLE, "handle is not open on this connection")
        self.context.begin()
        self._collection_of(request.handle).close(request.handle)
        return DONE

    def _cancel(self, connection: ConnectionId, request: Cancel) -> Done:
        waiting = self.context.connections[connection].pending.get(request.sequence)
        if not waiting or not waiting.ident:
            raise Refused(CsError.NOT_EXIST, f"request {request.sequence} is not pending")
        self.context.begin()
        self._end_wait(connection, request.sequence, waiting)
        return DONE

    def _end_wait(self, connection: ConnectionId, sequence: int, waiting: Pending) -> None:
        collection = self.collections[waiting.kind]
        collection.cancel_request(collection.objects[waiting.ident], connection, sequence)

    def _unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        return self.collections[request.kind].unlink(connection, request)

    def _set_policy(self, connection: ConnectionId, request: SetPolicy) -> Done:
        return self.collections[request.kind].set_policy(connection, request)

    def _may(self, connection: ConnectionId, request: MayAsk) -> Verdict:
        collection = self.collections[request.kind]
        found = collection.get(connection, request.name, Right.STATUS, as_admin=request.as_admin)
        who = request.who
        if len(who.groups) + len(who.group_names) > 2 * AIS_GROUPS_MAX:
            raise Refused(
                CsError.INVALID_PARAM,
                f"too many groups: {len(who.groups) + len(who.group_names)} IDs and names "
                f"(maximum {2 * AIS_GROUPS_MAX})",
            )
        if who.realm == ANY:
            who = recognise(who, find_rule(who.node, self._rules))
        decision = decide(who, request.rights, found.owner, found.policy)
        return Verdict(decision.is_allowed, decision.reason.encode())

    def _find_outcome(self, connection: ConnectionId, request: AskOutcome) -> Outcome:
        context, who = self.context, self.context.connections[connection].principal
        former = context.former.get(request.connection)
        if former is None or former.connection.principal != who:
            raise Refused(
                CsError.NOT_EXIST,
                "the connection is unknown, has expired or belonged to another process",
            )
        if answer := former.connection.answers.get(request.sequence):
            return Outcome(Fate.ANSWERED, answer)
        is_later = request.sequence > former.connection.last
        return Outcome(Fate.NOT_DONE if is_later else Fate.ENDED, None)

    def _list(self, connection: ConnectionId, request: AskObjects) -> Objects:
        return self.collections[request.kind].list_objects(connection, request)

    # -- Interface for the daemon ------------------------------------------------------------------

    def examine(self, connection: ConnectionId, data: bytes) -> Answer | None:
        """Evaluate a request without changing the state.

        Return the response to a read-only or rejected request, or None if the request must be
        replicated. The response reflects only the operations applied so far, so commit a TICK
        first: the client may know of later ones. Audit records are left for `drain`.
        """
        context = self.context
        if connection not in context.connections:
            return Answer(CsError.BAD_HANDLE, b"the connection is unknown to the cluster")
        context.is_trial = True
        told = len(context.outputs)
        try:
            return Answer(CsError.OK, body=encode_message(self._handle(connection, data)))
        except Refused as refused:
            return Answer(refused.code, refused.reason.encode(), refused.part)
        except Valid:
            del context.outputs[told:]  # `apply` will produce them again
            return None
        except Exception:  # noqa: BLE001  # `apply` will hit the error again and report it
            del context.outputs[told:]
            return None
        finally:
            context.is_trial = False

    def deadline(self) -> int:
        """Return the cluster time of the next deadline, or `END` if there is none."""
        return self.context.deadlines.next()

    def drain(self) -> list[Output]:
        """Return and clear the pending outputs, in order."""
        outputs, self.context.outputs = self.context.outputs, []
        return outputs

    # -- State transfer ----------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Yield one record per connection and object. The first byte gives the record type."""
        context = self.context
        shared = _Shared(VERSION, context.now, context.last_id, context.settings)
        yield bytes([_COMMON]) + encode(_Shared, shared)
        for ident, connection in context.connections.items():
            yield bytes([_CONNECTION]) + encode(_Known, _Known(ident, connection))
        for ident, former in context.former.items():
            yield bytes([_FORMER]) + encode(_Gone, _Gone(ident, former))
        for kind, collection in self.collections.items():
            for record in collection.snapshot():
                yield bytes([kind]) + record

    def restore(self, records: Iterator[bytes]) -> None:
        """Replace the state with a snapshot and rebuild deadlines, quotas and indexes.

        Raises:
            WireError: If the snapshot is invalid. The state is then unchanged.
        """
        former = self.__dict__.copy()
        try:
            self._begin_anew()
            for record in records:
                self._restore(record[0], record[1:])
        except (WireError, LookupError) as reason:
            self.__dict__ = former
            raise WireError(f"cannot restore snapshot: {reason}")

    def _restore(self, kind: int, record: bytes) -> None:
        context = self.context
        if kind == _COMMON:
            version, context.now, context.last_id, context.settings = decode(_Shared, record)
            if version != VERSION:
                raise WireError(f"unsupported snapshot version {version}: expected {VERSION}")
        elif kind == _CONNECTION:
            ident, connection = decode(_Known, record)
            context.connections[ident] = connection
            context.use(connection.principal, Quota.CONNECTIONS)
            context.count_answers(connection)
        elif kind == _FORMER:
            ident, former = decode(_Gone, record)
            context.former[ident] = former
            context.count_answers(former.connection)
        else:
            self.collections[kind].restore(record)

    def catch_up(self, node: int) -> list[Output]:
        """Return the outputs that clients on `node` may have missed before `restore`.

        Responses may be duplicates. The caller must close connections that are no longer in
        `connections`.
        """
        outputs: list[Output] = [
            Reply(ident, sequence, answer)
            for ident, connection in self.connections.items()
            if ident.node == node
            for sequence, answer in connection.answers.items()
        ]
        for collection in self.collections.values():
            outputs += collection.catch_up(node)
        return outputs

    @property
    def connections(self) -> Mapping[ConnectionId, Connection]:
        """The client connections on all nodes."""
        return self.context.connections

    def digests(self) -> dict[str, str]:
        """Return a hash per object kind. Replicas that applied the same operations agree."""
        digests = {}
        for kind, collection in self.collections.items():
            digest = sha256()
            for record in collection.snapshot():
                digest.update(sha256(record).digest())
            digests[Kind(kind).name.lower()] = digest.hexdigest()
        return digests


def check_settings(settings: Settings) -> Settings:
    """Return `settings`, or raise `WireError` unless it has one limit per quota."""
    if len(settings.limits) != len(Quota):
        raise WireError(f"invalid settings: {len(settings.limits)} limits, expected {len(Quota)}")
    return settings
