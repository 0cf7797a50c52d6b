"""Client commands that change votes or control the quorum device.

A command that affects the whole ring is answered only once it has been delivered. Each client
therefore has at most one in flight and cannot fill the send queue. Corosync replies immediately
instead (message_handler_req_lib_votequorum_* in exec/votequorum.c).
"""

from collections import deque
from collections.abc import Callable

from unisono._base.config.directive import U32_MAX
from unisono._base.errors import CsError
from unisono._base.ids import ClientId, NodeId
from unisono.engine.services.service import ServiceContext
from unisono.engine.services.votequorum.device import MASTER_WINS, REGISTERED, QuorumDevice
from unisono.engine.services.votequorum.state import QuorumState
from unisono.engine.services.votequorum.trackers import VotequorumClient
from unisono.engine.wire.ipc import votequorum as ipc
from unisono.engine.wire.ipc.qb import encode_status
from unisono.engine.wire.ipc.votequorum import Response
from unisono.engine.wire.service import votequorum as wire
from unisono.engine.wire.service.votequorum import Parameter, Reconfigure


def status(error: CsError) -> bytes:
    """Encode the STATUS response that all commands use."""
    return encode_status(Response.STATUS, error)


class Commands:
    """The handlers of SETEXPECTED, SETVOTES and the quorum device requests.

    `on_registered` is called when the local device has registered, and `on_device_changed` whenever
    its flags may have changed afterwards.
    """

    __slots__ = (
        "_changes",
        "_context",
        "_on_device_changed",
        "_on_registered",
        "_registering",
        "_renames",
        "_state",
    )

    def __init__(
        self,
        context: ServiceContext,
        state: QuorumState,
        *,
        on_registered: Callable[[], None],
        on_device_changed: Callable[[], None],
    ) -> None:
        self._context = context
        self._state = state
        self._on_registered = on_registered
        self._on_device_changed = on_device_changed
        self._changes: deque[ClientId | None] = deque()
        """The client waiting for each of this node's in-flight reconfigure messages, if any."""
        self._renames: deque[ClientId] = deque()
        self._registering: tuple[VotequorumClient, bytes] | None = None

    @property
    def _device(self) -> QuorumDevice:
        return self._state.device

    # -- votes -------------------------------------------------------------------------------------

    def change(
        self, parameter: Parameter, value: int, node: NodeId, client: ClientId | None = None
    ) -> None:
        """Multicast a change, and reply to `client` when it has been applied."""
        self._changes.append(client)
        payload = wire.encode_reconfigure(Reconfigure(node, value, parameter))
        self._context.multicast(payload)

    def changed(self) -> None:
        """Reply to the client whose change has just been applied."""
        client = self._changes.popleft() if self._changes else None
        if client is not None:
            self._context.reply(client, status(CsError.OK))

    def set_expected(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """Handle SETEXPECTED, rejecting values that are below the votes present or lose quorum."""
        votes, state = ipc.decode_setexpected(message), self._state
        total = state.total_votes
        if votes < total or (state.verdict.quorate and not state.is_enough(total, votes)):
            return status(CsError.INVALID_PARAM)
        self.change(Parameter.EXPECTED_VOTES, votes, state.node_id, client.client)
        return None

    def set_votes(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """Handle SETVOTES, rejecting values that would leave the partition without quorum."""
        votes, node = ipc.decode_setvotes(message)
        state = self._state
        voter = state.voters.get(node)
        if voter is None and (node != 0 or not state.options.device_model):
            return status(CsError.NAME_NOT_FOUND)
        total = state.total_votes
        if voter is None:
            total += votes - self._device.votes if self._device.votes_cast else 0
        elif node in state.members:
            total += votes - voter.votes
        if total > U32_MAX or not state.is_enough(total, state.expected_votes):
            return status(CsError.INVALID_PARAM)
        self.change(Parameter.NODE_VOTES, votes, node, client.client)
        return None

    # -- the quorum device -------------------------------------------------------------------------

    def register(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """Handle QDEVICE_REGISTER. The reply is deferred until the registration is delivered."""
        name, device = ipc.decode_device_name(message), self._device
        if not device.is_allowed:
            return status(CsError.ACCESS)
        if device.flags & REGISTERED:
            return status(CsError.OK if name == device.name else CsError.EXIST)
        if self._registering is not None:
            return status(CsError.TRY_AGAIN)
        self._registering = client, name
        self._context.multicast(wire.encode_qdevice_reg(wire.QdeviceReg(1, name)))
        return None

    def registered(self, name: bytes) -> None:
        """Complete this node's registration, unless the cluster uses another device name."""
        if self._registering is None or self._registering[1] != name:
            return
        client, _ = self._registering
        self._registering = None
        if self._device.name in (b"", name):
            self._device.register(name)
            self._on_registered()
            result = CsError.OK
        else:
            result = CsError.EXIST
        self._context.reply(client.client, status(result))

    def disconnected(self, client: VotequorumClient) -> None:
        """Cancel a disconnected client's pending registration."""
        if self._registering is not None and self._registering[0] is client:
            self._registering = None

    def unregister(self, _client: VotequorumClient, message: memoryview) -> bytes:
        """Handle QDEVICE_UNREGISTER."""
        name = ipc.decode_device_name(message)
        error_reply = self._check_device(name)
        if error_reply is not None:
            return error_reply
        self._device.unregister()
        self._on_device_changed()
        self._context.multicast(wire.encode_qdevice_reg(wire.QdeviceReg(0, name)))
        return status(CsError.OK)

    def rename(self, client: VotequorumClient, message: memoryview) -> bytes | None:
        """Handle QDEVICE_UPDATE. The reply is deferred until the new name is delivered."""
        old, new = ipc.decode_update(message)
        error_reply = self._check_device(old)
        if error_reply is not None:
            return error_reply
        self._renames.append(client.client)
        payload = wire.encode_qdevice_reconfigure(wire.QdeviceReconfigure(old, new))
        self._context.multicast(payload)
        return None

    def renamed(self) -> None:
        """Reply to the client whose rename has just been delivered."""
        if self._renames:
            self._context.reply(self._renames.popleft(), status(CsError.OK))

    def poll(self, _client: VotequorumClient, message: memoryview) -> bytes:
        """Handle QDEVICE_POLL, rejecting a vote that was cast for a different ring."""
        poll, context = ipc.decode_poll(message), self._context
        if not self._device.is_allowed:
            return status(CsError.ACCESS)
        if self._device.flags & REGISTERED and poll.ring != context.ring:
            return status(CsError.MESSAGE_ERROR)
        error_reply = self._check_device(poll.name)
        if error_reply is not None:
            return error_reply
        self._device.poll(context.now, casts_vote=poll.casts_vote)
        self._on_device_changed()
        return status(CsError.OK)

    def master_wins(self, _client: VotequorumClient, message: memoryview) -> bytes:
        """Handle QDEVICE_MASTER_WINS."""
        name, allow = ipc.decode_master_wins(message)
        if not self._device.is_allowed:
            return status(CsError.ACCESS)
        error_reply = self._check_device(name)
        if error_reply is not None:
            return error_reply
        flags = self._device.flags & ~MASTER_WINS
        self._device.flags = flags | (MASTER_WINS if allow else 0)
        self._on_device_changed()
        return status(CsError.OK)

    def _check_device(self, name: bytes) -> bytes | None:
        if not self._device.flags & REGISTERED:
            return status(CsError.NOT_EXIST)
        return status(CsError.INVALID_PARAM) if name != self._device.name else None
