"""The replicated state of all AIS services: operations in, answers and notices out.

Interface:   `apply`, `snapshot`, `restore` for `unisono.replicated._core`; `drain` for the daemon, which
             delivers what concerns its own connections; `examine` answers or checks a request
             without an operation; `deadline` says when TICK is due.
Invariants:  equal operations make equal states and equal outputs; bytes of a member never raise; a
             request counts once, however often it comes.
Must not:    reads a clock or draws random numbers: times and numbers are in the operations.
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
FAULT: Final = b"an error in the service: its log has more"
_COMMON: Final = 0
_CONNECTION: Final = 255
_FORMER: Final = 254
_HANDLED: Final = Pending(0, 0)
_TIME_MAX: Final = END // 2
"""Durations can be added to any time."""


class _Shared(NamedTuple):
    """The first record of a snapshot."""

    version: int
    now: int
    last_id: int
    settings: Settings


class _Known(NamedTuple):
    """A connection in a snapshot."""

    ident: ConnectionId
    connection: Connection


class _Gone(NamedTuple):
    """A former connection in a snapshot."""

    ident: ConnectionId
    former: Former


class State:
    """What all AIS daemons of a cluster know."""

    def __init__(self, node: int = 0, rules: tuple[NodeRule, ...] = ()) -> None:
        """`node`: whose programs are told something; 0: those of all. `rules`: the same on all."""
        self._node = node
        self._rules = rules
        self._begin_anew()
        self.rejected = 0
        """Operations that no honest daemon sends."""
        self.faults: deque[str] = deque(maxlen=AIS_FAULTS_MAX)
        """Errors in this package, for the log. All nodes have the same, and go on."""
        self.compared: deque[tuple[Operation, Part | Digest]] = deque()
        """Operations for the daemon's `Comparison`, each to be taken before the next is applied."""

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

    # -- operations --------------------------------------------------------------------------------

    def apply(
        self,
        operation: bytes,
        writer: int = 0,
        round_name: bytes = b"",
        members: tuple[int, ...] = (),
    ) -> None:
        """The next operation in the agreed order.

        `writer`: the node that wrote it, as the group says; 0: any. `round_name`: of the replica;
        what an operation says about the members is true in its own round only. `members`: nodes of
        the group in that round; without them MEMBERS is believed.
        """
        try:
            decoded = decode_operation(operation)
            if writer not in (0, decoded.connection.node):
                raise WireError(f"node {writer} speaks for programs of another node")
            self._apply(decoded, round_name, members)
            self._advance(self.context.now)  # what has been set to a time that is over
        except WireError as reason:
            self.rejected += 1  # by all alike
            if writer:
                accused = somebody_on(writer)
                told = Audit(accused, None, b"write", b"", 0, True, str(reason).encode())
                self.context.outputs.append(told)
        except Exception:  # noqa: BLE001  # would end the daemons of all nodes at the same operation
            self.faults.append(format_exc())

    def _apply(self, operation: Operation, now_in: bytes, members: tuple[int, ...]) -> None:
        if not 0 <= operation.time < _TIME_MAX:
            raise WireError(f"{operation.time} is no time")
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
                    raise WireError(f"node {origin.node} counts {nodes} instead of {members}")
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
                    raise WireError(f"node {origin.node} configures nothing")
                self._configure(check_settings(decode(Settings, operation.body)))
            case Input.TICK:
                pass
            case Input.COMPARE:
                self.compared.append((operation, decode(Part, operation.body)))
            case Input.DIGEST:
                self.compared.append((operation, decode(Digest, operation.body)))
            case _:
                raise WireError(f"operation of kind {operation.input}")

    def _configure(self, settings: Settings) -> None:
        former = self.context.settings
        if settings.version >= former.version:
            self.context.settings = settings
            if former.is_permissive and not settings.is_permissive:
                for collection in self.collections.values():
                    for found in tuple(collection.objects.values()):
                        collection.end_denied(found)

    def _advance(self, time: int) -> None:
        """Agreed time only rises. What is due goes before whatever the operation wants."""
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
            except Exception:  # noqa: BLE001  # as in `apply`; the operation itself goes on
                self.faults.append(format_exc())
        if has_ended:
            cast("Checkpoints", self.collections[Kind.CHECKPOINT]).tell_expired()
        context.now = time
        self._forget_former()

    def _on_connect(self, ident: ConnectionId, who: Principal) -> None:
        if who.node != ident.node:
            raise WireError("a daemon vouches for programs of its own node only")
        if ident in self.context.connections:
            return
        rule = find_rule(ident.node, self._rules)
        who = recognise(who, rule)
        if rule.trust == Trust.DENY:
            reason = b"programs of this node are not served (node.trust)"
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
        """These programs are no more: all that they held ends here, in one step.

        `may_return`: only their daemon has gone; they may ask later what was done.
        """
        context = self.context
        leaving = [(ident, context.connections[ident]) for ident in sorted(gone)]
        waits = [(ident, *each) for ident, who in leaving for each in who.pending.items()]
        for _, connection in leaving:
            connection.pending.clear()  # none of them is to be told, or given, anything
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
        """Those that are too old, or too many."""
        former = self.context.former
        while former:
            ident, oldest = next(iter(former.items()))
            if oldest.until > self.context.now and len(former) <= AIS_FORMER_CONNECTIONS_MAX:
                break
            del former[ident]
            self.context.forget_answers(oldest.connection, oldest.connection.last)

    # -- requests ----------------------------------------------------------------------------------

    def _on_requests(self, operation: Operation) -> None:
        ident = operation.connection
        connection = self.context.connections.get(ident)
        if connection is None:
            return  # it went while this was on its way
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
        """Carry out as many requests as can be together; how many. The others need a look each."""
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
        except Exception:  # noqa: BLE001  # as in `apply`; some may have been done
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
            refusal = Answer(CsError.TRY_AGAIN, b"confirm some answers first")
            if context.is_here(ident):  # it may come again: nothing is remembered
                context.outputs.append(Reply(ident, sequence, refusal))
            return
        connection.last = sequence
        connection.pending[sequence] = _HANDLED
        result: Any
        try:
            result = self._handle(ident, body)
        except Refused as refused:
            result = refused
        except Exception:  # noqa: BLE001  # as in `apply`; the program must not wait for ever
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
        """A request that there is, or Refused."""
        if len(data) > AIS_REQUEST_BYTES_MAX:
            raise Refused(CsError.TOO_BIG, f"a request has {AIS_REQUEST_BYTES_MAX} bytes at most")
        try:
            request = decode_message(data)
        except WireError as reason:
            raise Refused(CsError.INVALID_PARAM, str(reason))
        check_entries(request)
        if type(request) not in self._handlers:
            raise Refused(CsError.INVALID_PARAM, f"{type(request).__name__} is no request")
        return request

    def _collection_of(self, handle: int) -> Collection[Any]:
        return next(each for each in self.collections.values() if handle in each.by_handle)

    def _close(self, connection: ConnectionId, request: Close) -> Done:
        if request.handle not in self.context.connections[connection].handles:
            raise Refused(CsError.BAD_HANDLE, "this connection has no such opening")
        self.context.begin()
        self._collection_of(request.handle).close(request.handle)
        return DONE

    def _cancel(self, connection: ConnectionId, request: Cancel) -> Done:
        waiting = self.context.connections[connection].pending.get(request.sequence)
        if not waiting or not waiting.ident:
            raise Refused(CsError.NOT_EXIST, "this request does not wait")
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
            raise Refused(CsError.INVALID_PARAM, f"nobody has {len(who.groups)} groups")
        if who.realm == ANY:
            who = recognise(who, find_rule(who.node, self._rules))
        decision = decide(who, request.rights, found.owner, found.policy)
        return Verdict(decision.is_allowed, decision.reason.encode())

    def _find_outcome(self, connection: ConnectionId, request: AskOutcome) -> Outcome:
        context, who = self.context, self.context.connections[connection].principal
        former = context.former.get(request.connection)
        if former is None or former.connection.principal != who:
            raise Refused(CsError.NOT_EXIST, "this process had no such connection lately")
        if answer := former.connection.answers.get(request.sequence):
            return Outcome(Fate.ANSWERED, answer)
        is_later = request.sequence > former.connection.last
        return Outcome(Fate.NOT_DONE if is_later else Fate.ENDED, None)

    def _list(self, connection: ConnectionId, request: AskObjects) -> Objects:
        return self.collections[request.kind].list_objects(connection, request)

    # -- for the daemon ----------------------------------------------------------------------------

    def examine(self, connection: ConnectionId, data: bytes) -> Answer | None:
        """The answer to a request that changes nothing, or is refused; None: it must be replicated.

        It is true of the operations applied so far: commit a TICK before, since the program may
        know of later ones. `drain` then has what the audit log is to be told.
        """
        context = self.context
        if connection not in context.connections:
            return Answer(CsError.BAD_HANDLE, b"the cluster does not know this connection")
        context.is_trial = True
        told = len(context.outputs)
        try:
            return Answer(CsError.OK, body=encode_message(self._handle(connection, data)))
        except Refused as refused:
            return Answer(refused.code, refused.reason.encode(), refused.part)
        except Valid:
            del context.outputs[told:]  # `apply` says it again
            return None
        except Exception:  # noqa: BLE001  # as in `apply`, which will tell it of the operation
            del context.outputs[told:]
            return None
        finally:
            context.is_trial = False

    def deadline(self) -> int:
        """When something is due, by agreed time; `END`: nothing is."""
        return self.context.deadlines.next()

    def drain(self) -> list[Output]:
        """What programs and the audit log are to be told, in this order."""
        outputs, self.context.outputs = self.context.outputs, []
        return outputs

    # -- state transfer ----------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Everything, a record for each connection and object; its first byte says which kind."""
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
        """Replace everything. Deadlines, quotas and tables are derived from the objects."""
        former = self.__dict__.copy()
        try:
            self._begin_anew()
            for record in records:
                self._restore(record[0], record[1:])
        except (WireError, LookupError) as reason:
            self.__dict__ = former
            raise WireError(f"the state cannot be taken over: {reason}")

    def _restore(self, kind: int, record: bytes) -> None:
        context = self.context
        if kind == _COMMON:
            version, context.now, context.last_id, context.settings = decode(_Shared, record)
            if version != VERSION:
                raise WireError(f"a state of version {version}: this is version {VERSION}")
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
        """After `restore`: what the programs of this node are told, for they may have missed it.

        Answers may come again. Connections that are not in `connections` any more are to be closed.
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
        """All that the cluster knows."""
        return self.context.connections

    def digests(self) -> dict[str, str]:
        """Of each kind of object: equal on all nodes that have applied the same operations."""
        digests = {}
        for kind, collection in self.collections.items():
            digest = sha256()
            for record in collection.snapshot():
                digest.update(sha256(record).digest())
            digests[Kind(kind).name.lower()] = digest.hexdigest()
        return digests


def check_settings(settings: Settings) -> Settings:
    """The same. WireError if it has not all limits."""
    if len(settings.limits) != len(Quota):
        raise WireError(f"{len(settings.limits)} limits: there are {len(Quota)}")
    return settings
