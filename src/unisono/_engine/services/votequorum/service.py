"""VOTEQUORUM: who has how many votes, and whether this partition has the quorum.

Interface:   service 5: messages nodeinfo, reconfigure, qdevice_reg and qdevice_reconfigure, ten
             requests of libvotequorum; `cmap_keys`, `cancel_wait_for_all`.
Corosync:    corosync exec/votequorum.c; man page votequorum(5).
Invariants:  the own nodeinfo leaves before any with node id 0 (stock peers abort otherwise); a
             verdict is told when the services agree, never while votes are still coming in.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from unisono._base.config.directive import U8, U32
from unisono._base.errors import CsError
from unisono._base.ids import Nanos, NodeId
from unisono._base.ipc_interface import Service as ServiceId
from unisono._base.ipc_interface import StoreExpectedVotes
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer, Delivered, Leave
from unisono._base.wire.ipc import votequorum as ipc
from unisono._base.wire.ipc.cmap import ValueType
from unisono._base.wire.ipc.qb import encode_status
from unisono._base.wire.ipc.votequorum import InfoFlag, Request, Response
from unisono._base.wire.service import votequorum as wire
from unisono._base.wire.service.votequorum import NodeInfo, Parameter
from unisono._engine.services.access import Role
from unisono._engine.services.quorum import Quorum
from unisono._engine.services.service import Connection, Handler, Service, ServiceContext
from unisono._engine.services.votequorum.device import MASTER_WINS, REGISTERED
from unisono._engine.services.votequorum.orders import Orders
from unisono._engine.services.votequorum.state import QuorumState
from unisono._engine.services.votequorum.trackers import Trackers, VotequorumClient

if TYPE_CHECKING:
    from unisono._base.status import Status

PREFIX: Final = "runtime.votequorum."
_DEVICE_FLAGS: Final = 0xF0
"""Of a nodeinfo; four times as much in the reply to GETINFO."""


class Votequorum(Service):
    """The service; without a configured quorum provider it keeps silent."""

    id = ServiceId.VOTEQUORUM
    connection = VotequorumClient

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.state = QuorumState(context.node_id, context.settings, context.highest_expected)
        self.orders = Orders(self)
        self.trackers = Trackers(context, self._node_states)
        self.has_phase = context.settings.quorum.votequorum
        self._has_announced = False
        self._is_announcing = False
        """Whether a nodeinfo of this node is under way, outside of a synchronisation."""
        self._told_quorate = False
        self._told_shortage = ""
        self._told_expected = self.state.expected_votes
        self._stored = context.highest_expected
        if self.has_phase:
            self.messages = {
                wire.NODEINFO: self.on_nodeinfo,
                wire.RECONFIGURE: self.on_reconfigure,
                wire.QDEVICE_REG: self.on_qdevice_reg,
                wire.QDEVICE_RECONFIGURE: self.on_qdevice_reconfigure,
            }
            self.requests = self._requests()
            self.reports = {Leave: self._on_leave}

    def _requests(self) -> dict[int, Handler]:
        """What moves the quorum is for administrators; a quorum device is one."""
        orders, trackers = self.orders, self.trackers
        return {
            Request.GETINFO: Handler(self._on_getinfo),
            Request.TRACKSTART: Handler(trackers.start),
            Request.TRACKSTOP: Handler(trackers.stop),
            Request.SETEXPECTED: Handler(orders.set_expected, Role.ADMIN),
            Request.SETVOTES: Handler(orders.set_votes, Role.ADMIN),
            Request.QDEVICE_REGISTER: Handler(orders.register, Role.ADMIN),
            Request.QDEVICE_UNREGISTER: Handler(orders.unregister, Role.ADMIN),
            Request.QDEVICE_UPDATE: Handler(orders.rename, Role.ADMIN),
            Request.QDEVICE_POLL: Handler(orders.poll, Role.ADMIN),
            Request.QDEVICE_MASTER_WINS: Handler(orders.master_wins, Role.ADMIN),
        }

    # -- local clients -----------------------------------------------------------------------------

    def connected(self, connection: VotequorumClient) -> None:
        """It may track."""
        self.trackers.clients[connection.client] = connection

    def gone(self, connection: VotequorumClient) -> None:
        """It does nothing any more; a quorum device that was its own falls silent."""
        del self.trackers.clients[connection.client]
        self.orders.gone(connection)

    def refuse(self, connection: Connection, ident: int) -> Buffer:
        """Without a provider there is nothing to ask for."""
        if not self.has_phase:
            return encode_status(Response.STATUS, CsError.NOT_SUPPORTED)
        return super().refuse(connection, ident)

    def _on_getinfo(self, _client: VotequorumClient, message: memoryview) -> bytes:
        state, device = self.state, self.state.device
        node = ipc.decode_getinfo(message) or state.node_id
        voter = state.voters.get(node)
        if voter is None:
            return ipc.encode_getinfo_failure(CsError.NOT_EXIST)
        flags = device.flags if node == state.node_id else voter.flags
        info = ipc.Info(
            node_id=node,
            state=voter.state,
            votes=voter.votes,
            expected_votes=voter.expected_votes,
            highest_expected=state.expected_votes,
            total_votes=state.total_votes,
            quorum=state.verdict.quorum,
            flags=self._option_flags() | (flags & _DEVICE_FLAGS) << 2,
            device_votes=device.votes,
            device_name=device.name,
        )
        return ipc.encode_getinfo_reply(info)

    def _option_flags(self) -> int:
        options = self.state.options
        return (
            InfoFlag.TWO_NODE * options.two_node
            | InfoFlag.QUORATE * self.context.is_quorate
            | InfoFlag.WAIT_FOR_ALL * options.wait_for_all
            | InfoFlag.LAST_MAN_STANDING * self.state.shrinks
            | InfoFlag.AUTO_TIE_BREAKER * options.auto_tie_breaker
            | InfoFlag.ALLOW_DOWNSCALE * options.allow_downscale
        )

    def _node_states(self) -> list[tuple[NodeId, int]]:
        """All nodes that were ever seen, and a quorum device as node 0, which has no state."""
        voters = self.state.voters
        nodes = [(node, int(voters[node].state)) for node in sorted(voters)]
        is_registered = self.state.device.flags & REGISTERED
        return [*nodes, (wire.QDEVICE_NODE, 0)] if is_registered else nodes

    # -- for people and for CMAP -------------------------------------------------------------------

    def status(self) -> "Status":
        """The votes, and why they do or do not suffice."""
        if not self.has_phase:
            return {}
        state = self.state
        is_lost = state.verdict.quorate and not self.context.is_quorate
        reason = "the ring is lost, and no other has formed yet" if is_lost else self._reason()
        status: Status = {
            "votes": {
                "expected": state.expected_votes,
                "total": state.total_votes,
                "quorum": state.verdict.quorum,
            },
            "quorum_reason": reason,
            "quorum_shortage": "" if state.verdict.quorate and not is_lost else reason,
        }
        if state.options.device_model:
            status["quorum_device"] = state.device.standing
        return status

    def _reason(self) -> str:
        state = self.state
        if not state.waits_for_all or state.total_votes < state.verdict.quorum:
            return state.verdict.reason
        return f"{state.verdict.reason}; quorum.cancel_wait_for_all ends the waiting"

    def cmap_keys(self) -> Iterator[tuple[str, ValueType, int]]:
        """What CMAP shows below runtime.votequorum; `context.keys_changed` tells of changes."""
        if not self.has_phase:
            return
        state, options = self.state, self.state.options
        yield PREFIX + "this_node_id", U32, state.node_id
        yield PREFIX + "two_node", U8, int(options.two_node)
        yield PREFIX + "ev_barrier", U32, state.configured_votes
        breakers = {"lowest": 1, "highest": 2}
        kind = breakers.get(str(options.auto_tie_breaker_node), 3)
        yield PREFIX + "atb_type", U32, kind if options.auto_tie_breaker else 0
        if state.verdict.quorate:
            yield PREFIX + "lowest_node_id", U32, min(state.members)
            yield PREFIX + "highest_node_id", U32, max(state.members)
        if options.wait_for_all:
            yield PREFIX + "wait_for_all_status", U8, int(state.waits_for_all)
        if options.expected_votes_tracking:
            yield PREFIX + "ev_tracking_barrier", U32, state.highest_expected
        if options.device_model:
            yield PREFIX + "qdevice_can_operate", U8, int(state.device.is_allowed)
            wins = int(bool(state.device.flags & MASTER_WINS))
            yield PREFIX + "qdevice_master_wins", U8, wins

    def cancel_wait_for_all(self) -> None:
        """Somebody wrote quorum.cancel_wait_for_all: no member waits for absent ones any more."""
        self.orders.change(Parameter.CANCEL_WAIT_FOR_ALL, 0, self.state.node_id)

    def reconfigure(self) -> None:
        """Other settings hold, for every member from this place of the order on."""
        if self.has_phase:
            self.state.reconfigure(self.context.settings)
            self.announce()
            self._tell_changes()

    def _on_leave(self, leave: Leave) -> None:
        """This daemon ends: with allow_downscale the others need fewer votes from now on."""
        context = self.context
        if self.state.options.allow_downscale and context.is_agreed and not self.state.is_leaving:
            self.state.is_leaving = True
            self._tell_votes()
        else:
            context.effects.append(leave)

    def _leave(self) -> None:
        """The others know, if this daemon wants to leave at all."""
        if self.state.is_leaving:
            self.state.is_leaving = False
            self.context.effects.append(Leave())

    # -- the quorum device -------------------------------------------------------------------------

    def device_changed(self) -> None:
        """It votes now, or does not, is silent or gone: others must know, and the phase can end."""
        told = self.state.voters[self.state.node_id].flags
        if (told ^ self.state.device.flags) & _DEVICE_FLAGS:
            self.announce()
        if self.holds_phase and not self.state.device.is_awaited:
            self.holds_phase = False
            self.context.end_phase()

    def tell_device(self) -> None:
        """Tell the votes of the quorum device."""
        info = NodeInfo(wire.QDEVICE_NODE, self.state.device.votes, 0, 0)
        self.context.multicast(wire.encode_nodeinfo(info))

    def deadline(self) -> Nanos | None:
        """Whichever comes first: the device is silent, or absent nodes are expected no more."""
        due = (self.state.device.due, self.state.deadline())
        return min((one for one in due if one is not None), default=None)

    def expire(self, now: Nanos) -> None:
        """One of them, or both."""
        state, device = self.state, self.state.device
        if device.due is not None and device.due <= now:
            device.expire()
            name = device.name.decode(errors="replace")
            self.context.on_log(LogEvent.QUORUM_DEVICE_SILENT, text=name)
            self.device_changed()
        due = state.deadline()
        if due is not None and due <= now:
            state.expire()
            self._tell_changes()

    # -- messages ----------------------------------------------------------------------------------

    def announce(self) -> None:
        """Tell the own votes outside of a phase; one message at a time, the last one says all."""
        if not self._is_announcing:
            self._is_announcing = True
            self._tell_votes()

    def _tell_votes(self) -> None:
        self.context.multicast(wire.encode_nodeinfo(self.state.own_info()))

    def on_nodeinfo(self, event: Delivered) -> None:
        """Votes of the sender, or of its quorum device. WireError."""
        origin, info = event.origin, wire.decode_nodeinfo(event.payload)
        state = self.state
        if info.node_id == wire.QDEVICE_NODE:
            if state.options.device_model:
                state.device.votes = max(state.device.votes, info.votes)
            return
        if info.node_id != origin or not state.hear(origin, info):
            self.context.on_log(LogEvent.SERVICE_ORDER_IGNORED, origin, info.node_id)
            return
        if origin == state.node_id:
            if info.flags & wire.NodeFlag.LEAVING:
                self._leave()
            self._is_announcing = False
            own = state.own_info()
            if (info.votes, info.flags & _DEVICE_FLAGS) != (own.votes, own.flags & _DEVICE_FLAGS):
                self.announce()
        self._tell_changes()

    def on_reconfigure(self, event: Delivered) -> None:
        """An administrator changed votes, at whatever node. WireError."""
        change = wire.decode_reconfigure(event.payload)
        state, is_known = self.state, True
        match change.parameter:
            case Parameter.EXPECTED_VOTES:
                state.set_expected(change.value)
            case Parameter.NODE_VOTES:
                is_known = state.set_votes(change.node_id, change.value)
            case Parameter.CANCEL_WAIT_FOR_ALL:
                state.cancel_waiting()
            case _:
                is_known = False
        if not is_known:
            self.context.on_log(LogEvent.SERVICE_ORDER_IGNORED, event.origin, change.parameter)
        self._tell_changes()
        if event.origin == state.node_id:
            self.orders.changed()

    def on_qdevice_reg(self, event: Delivered) -> None:
        """A node's quorum device registers, or is gone: all have one name. WireError."""
        change, device = wire.decode_qdevice_reg(event.payload), self.state.device
        if change.operation:
            if event.origin == self.state.node_id:
                self.orders.registered(change.name)
            device.name = device.name or change.name
        elif not any(voter.flags & REGISTERED for voter in self.state.voters.values()):
            device.name = b""

    def on_qdevice_reconfigure(self, event: Delivered) -> None:
        """The quorum device has a new name. WireError."""
        change, device = wire.decode_qdevice_reconfigure(event.payload), self.state.device
        if change.old_name == device.name:
            device.name = change.new_name
        if event.origin == self.state.node_id:
            self.orders.renamed()

    # -- synchronisation ---------------------------------------------------------------------------

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Who is not a survivor has no vote until it speaks again."""
        if not self.has_phase:
            return
        if not self._has_announced:
            # A peer that knows our votes before it hears of our quorum device does not stop.
            self._has_announced = True
            self._tell_votes()
        self._leave()  # whoever has not heard that it was on purpose will expect this node
        self.holds_phase = False
        self.state.install(survivors, frozenset(self.context.members))
        self.state.device.ring_changed(self.context.now)

    def sync_process(self) -> None:
        """Tell the own votes, then those of the quorum device; wait for its vote on this ring."""
        self._tell_votes()
        self.tell_device()
        device = self.state.device
        if device.name:
            self.context.multicast(wire.encode_qdevice_reg(wire.QdeviceReg(1, device.name)))
        self.trackers.tell_nodes()
        self.holds_phase = device.is_awaited

    def sync_activate(self) -> None:
        """The verdict for this configuration."""
        self.holds_phase = False
        self.state.judge(self.context.now)
        self._told_quorate = not self.state.verdict.quorate  # there is a verdict on every ring
        self._tell_changes()

    def sync_abort(self) -> None:
        """There is no phase to hold any more."""
        self.holds_phase = False

    def quorum_known(self) -> None:
        """The services agree, or have another verdict."""
        if self.has_phase:
            self.trackers.tell_quorum()

    # -- what follows from a change ----------------------------------------------------------------

    def _tell_changes(self) -> None:
        """Tell whoever has to know of the present votes and the verdict."""
        state, context = self.state, self.context
        if state.is_changing:
            return
        if state.highest_expected > self._stored:
            self._stored = state.highest_expected
            context.effects.append(StoreExpectedVotes(self._stored))
        if state.expected_votes != self._told_expected:
            self._told_expected = state.expected_votes
            self.trackers.tell_expected(state.expected_votes)
        if state.verdict.quorate != self._told_quorate:
            self._told_quorate = state.verdict.quorate
            context.find(Quorum).set_quorate(state.verdict.quorate)
        self._tell_shortage()
        context.keys_changed(PREFIX)

    def _tell_shortage(self) -> None:
        """Log why there is no quorum, once for each reason."""
        state = self.state
        shortage = "" if state.verdict.quorate else state.verdict.reason
        if shortage and shortage != self._told_shortage:
            votes, expected = state.total_votes, state.expected_votes
            if state.waits_for_all and votes < expected:
                self.context.on_log(LogEvent.QUORUM_WAITS, votes, expected)
            else:
                self.context.on_log(LogEvent.QUORUM_MISSING, votes, expected, shortage)
        self._told_shortage = shortage
