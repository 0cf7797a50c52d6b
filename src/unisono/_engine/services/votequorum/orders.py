"""Orders of local clients that hold for the whole ring: they are answered when they come back.

Interface:   requests SETEXPECTED, SETVOTES and the five of a quorum device.
Corosync:    corosync exec/votequorum.c, message_handler_req_lib_votequorum_*, which answers before
             anybody has heard of the order.
Invariants:  each client has one order under way at most, so that no client can fill the send queue.
"""

from collections import deque
from typing import TYPE_CHECKING

from unisono._base.config.directive import U32_MAX
from unisono._base.errors import CsError
from unisono._base.ids import ClientId, NodeId
from unisono._base.wire.ipc import votequorum as ipc
from unisono._base.wire.ipc.qb import encode_status
from unisono._base.wire.ipc.votequorum import Response
from unisono._base.wire.service import votequorum as wire
from unisono._base.wire.service.votequorum import Parameter, Reconfigure
from unisono._engine.services.votequorum.calculation import majority
from unisono._engine.services.votequorum.device import MASTER_WINS, REGISTERED, QuorumDevice
from unisono._engine.services.votequorum.trackers import VotequorumClient

if TYPE_CHECKING:
    from unisono._engine.services.votequorum.service import Votequorum


def status(error: CsError) -> bytes:
    """The answer to every order."""
    return encode_status(Response.STATUS, error)


class Orders:
    """Takes the orders of one node's clients."""

    __slots__ = ("_changes", "_registering", "_renames", "_service")

    def __init__(self, service: "Votequorum") -> None:
        self._service = service
        self._changes: deque[ClientId | None] = deque()
        """Who waits for each `reconfigure` of this node that is under way; None is nobody."""
        self._renames: deque[ClientId] = deque()
        self._registering: tuple[VotequorumClient, bytes] | None = None

    @property
    def _device(self) -> QuorumDevice:
        return self._service.state.device

    # -- votes -------------------------------------------------------------------------------------

    def change(
        self, parameter: Parameter, value: int, node: NodeId, client: ClientId | None = None
    ) -> None:
        """Tell all members of a change; `client` is answered when it holds."""
        self._changes.append(client)
        order = wire.encode_reconfigure(Reconfigure(node, value, parameter))
        self._service.context.multicast(order)

    def changed(self) -> None:
        """The oldest one holds now."""
        client = self._changes.popleft() if self._changes else None
        if client is not None:
            self._service.context.reply(client, status(CsError.OK))

    def set_expected(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """SETEXPECTED: at least the votes that are present, and not so many that quorum is lost."""
        votes, state = ipc.decode_setexpected(message), self._service.state
        quorum = 1 if state.is_pair else majority(votes)
        if votes < state.total_votes or (state.verdict.quorate and quorum > state.total_votes):
            return status(CsError.INVALID_PARAM)
        self.change(Parameter.EXPECTED_VOTES, votes, state.node_id, client.client)
        return None

    def set_votes(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """SETVOTES: the members must have the majority with them."""
        votes, node = ipc.decode_setvotes(message)
        state = self._service.state
        voter = state.voters.get(node)
        if voter is None and (node != 0 or not state.options.device_model):
            return status(CsError.NAME_NOT_FOUND)
        total = state.total_votes
        if voter is None:
            total += votes - self._device.votes if self._device.votes_cast else 0
        elif node in state.members:
            total += votes - voter.votes
        quorum = 1 if state.is_pair else majority(max(state.expected_votes, total))
        if not quorum <= total <= U32_MAX:
            return status(CsError.INVALID_PARAM)
        self.change(Parameter.NODE_VOTES, votes, node, client.client)
        return None

    # -- the quorum device -------------------------------------------------------------------------

    def register(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """QDEVICE_REGISTER: answered when all members know the name."""
        name, device = ipc.decode_device_name(message), self._device
        if not device.is_allowed:
            return status(CsError.ACCESS)
        if device.flags & REGISTERED:
            return status(CsError.OK if name == device.name else CsError.EXIST)
        if self._registering is not None:
            return status(CsError.TRY_AGAIN)
        self._registering = client, name
        self._service.context.multicast(wire.encode_qdevice_reg(wire.QdeviceReg(1, name)))
        return None

    def registered(self, name: bytes) -> None:
        """A registration of this node has come back: it holds if the name is that of the others."""
        if self._registering is None or self._registering[1] != name:
            return
        client, _ = self._registering
        self._registering = None
        if self._device.name in (b"", name):
            self._device.register(name)
            self._service.tell_device()
            self._service.announce()
            answer = CsError.OK
        else:
            answer = CsError.EXIST
        self._service.context.reply(client.client, status(answer))

    def gone(self, client: VotequorumClient) -> None:
        """What it has not been told yet does not come about."""
        if self._registering is not None and self._registering[0] is client:
            self._registering = None

    def unregister(self, _client: VotequorumClient, message: memoryview) -> bytes:
        """QDEVICE_UNREGISTER."""
        name = ipc.decode_device_name(message)
        refusal = self._refusal(name)
        if refusal is not None:
            return refusal
        self._device.unregister()
        self._service.device_changed()
        self._service.context.multicast(wire.encode_qdevice_reg(wire.QdeviceReg(0, name)))
        return status(CsError.OK)

    def rename(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """QDEVICE_UPDATE."""
        old, new = ipc.decode_update(message)
        refusal = self._refusal(old)
        if refusal is not None:
            return refusal
        self._renames.append(client.client)
        order = wire.encode_qdevice_reconfigure(wire.QdeviceReconfigure(old, new))
        self._service.context.multicast(order)
        return None

    def renamed(self) -> None:
        """A new name of this node's device has come back."""
        if self._renames:
            self._service.context.reply(self._renames.popleft(), status(CsError.OK))

    def poll(self, _client: VotequorumClient, message: memoryview) -> bytes:
        """QDEVICE_POLL: the vote counts only on the ring that it was given for."""
        poll, context = ipc.decode_poll(message), self._service.context
        if not self._device.is_allowed:
            return status(CsError.ACCESS)
        if self._device.flags & REGISTERED and poll.ring != context.ring:
            return status(CsError.MESSAGE_ERROR)
        refusal = self._refusal(poll.name)
        if refusal is not None:
            return refusal
        self._device.poll(context.now, casts_vote=poll.casts_vote)
        self._service.device_changed()
        return status(CsError.OK)

    def master_wins(self, _client: VotequorumClient, message: memoryview) -> bytes:
        """QDEVICE_MASTER_WINS."""
        name, allow = ipc.decode_master_wins(message)
        if not self._device.is_allowed:
            return status(CsError.ACCESS)
        refusal = self._refusal(name)
        if refusal is not None:
            return refusal
        flags = self._device.flags & ~MASTER_WINS
        self._device.flags = flags | (MASTER_WINS if allow else 0)
        self._service.device_changed()
        return status(CsError.OK)

    def _refusal(self, name: bytes) -> bytes | None:
        if not self._device.flags & REGISTERED:
            return status(CsError.NOT_EXIST)
        return status(CsError.INVALID_PARAM) if name != self._device.name else None
