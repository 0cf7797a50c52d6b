"""One connection to the AIS daemon, without I/O: requests out; results and notices in.

Interface:   `ask` numbers a request, `forget` takes its answer; `receive` has what was read,
             `output` what is to be written. `inboxes` keep notices for those who registered.
Invariants:  every inbox has a bound; who waits for an answer no more leaves nothing behind: what
             was granted meanwhile is given back. `version` grows with whatever one can wait for.
"""

from collections import deque
from typing import Any, Final

from unisono._base.errors import ClusterError, ClusterTimeout, ConnectionLost, CsError, WireError
from unisono._base.ring_interface import Buffer
from unisono._client.core import cs_error
from unisono._client.receive_buffer import ReceiveBuffer
from unisono.ais._client.holdings import LASTING, Holdings, handle_of
from unisono.ais._client.inbox import CLUSTER, Inbox, Key
from unisono.ais._limits import AIS_REQUESTS_PER_CONNECTION_MAX
from unisono.ais._services.delivery_queue import lost_event
from unisono.ais._wire.ckpt import SectionsChanged
from unisono.ais._wire.clm import ClusterView
from unisono.ais._wire.evt import EventDelivered, Unsubscribe
from unisono.ais._wire.lck import Lock, Locked, LockWanted, Unlock
from unisono.ais._wire.messages import DONE, DONE_RESPONSE, decode_message
from unisono.ais._wire.msg import (
    NO_REPLY,
    Get,
    GroupMembers,
    MessageArrived,
    OpenQueue,
    Received,
    Send,
)
from unisono.ais._wire.objects import Cancel, Close, Closed, Opened, QuorumChanged, Response
from unisono.ais._wire.stream import (
    VERSION,
    Frame,
    FrameKind,
    Goodbye,
    Hello,
    Welcome,
    decode_body,
    decode_frame,
    encode_frame,
)

_UNCONFIRMED_MAX: Final = AIS_REQUESTS_PER_CONNECTION_MAX // 2
WAITING: Final = frozenset((Lock, Get, Send))
"""Requests whose answers may take long; the daemon can be told to wait no more."""
_ENDING: Final = (Close, Unlock, Unsubscribe)
_FINAL: Final = (
    CsError.ACCESS, CsError.SECURITY, CsError.VERSION, CsError.NO_RESOURCES, CsError.MESSAGE_ERROR,
)  # fmt: skip


class Refusal(ClusterError):
    """The service refuses a request; nothing has changed. `part` is the wrong one of several."""

    def __init__(self, code: CsError, text: str = "", part: int = 0) -> None:
        super().__init__(code, text)
        self.part = part


class TimeoutRefusal(Refusal, ClusterTimeout):
    """A `Refusal` with code TIMEOUT: the service gave up waiting on the caller's behalf."""

    def __init__(self, text: str = "", part: int = 0) -> None:
        ClusterTimeout.__init__(self, text)
        self.part = part


class Core:
    """What both drivers share."""

    def __init__(self) -> None:
        self.version = 0
        self.welcome: Welcome | None = None
        self.lost: ClusterError | None = None
        """Why the connection has ended."""
        self.has_quorum = True
        """As the daemon says; without it nothing but the membership is served."""
        self.is_over = False
        """Whether the program has ended it, so that no other one is to follow."""
        self.holdings = Holdings()
        self.inboxes: dict[Key, Inbox] = {}
        self.everything: Inbox | None = None
        """Gets all notices, for programs that sort them themselves."""
        self.sent_counts: list[int] = []
        self.received_counts: list[int] = []
        self._output = bytearray()
        self._input = ReceiveBuffer()
        self._handled = 0
        """The number of frames from the last read that have been processed."""
        self._last = 0
        self._confirmed = 0
        self._waiting: dict[int, Any] = {}
        """Requests without an answer."""
        self._abandoned: set[int] = set()
        """Of those: the ones whose answers nobody wants."""
        self.answered: list[int] = []
        """New answers, for a driver that wakes who waits for each."""
        self._answers: dict[int, tuple[Any, Any]] = {}
        """Requests, and their results or refusals."""
        self._owed: list[Any] = []
        """Requests that end something, and that nobody could serve."""
        self._returned: dict[int, deque[Received]] = {}
        """By queue: messages that came when nobody waited for them any more."""
        self._output += encode_frame(FrameKind.HELLO, Hello())

    # -- for programs ------------------------------------------------------------------------------

    @property
    def doubt(self) -> ClusterError | None:
        """Why the program cannot rely on what it holds: it may be somebody else's by now."""
        if self.lost is not None:
            return self.lost
        if not self.has_quorum:
            text = "This node has no quorum: others may have what this program has locked"
            return ClusterError(CsError.TRY_AGAIN, text)
        try:
            self.holdings.check()
        except ConnectionLost as reason:
            return reason
        return None

    def check(self) -> None:
        """Raise why the connection has ended, if it has."""
        if self.lost is not None:
            raise self.lost

    def ask(self, request: Any) -> int:
        """The request's number."""
        self.check()
        number = self._last + 1
        theirs = self.holdings.to_daemon(request)
        self._output += encode_frame(FrameKind.REQUEST, theirs, number)  # raises if it is wrong
        if isinstance(request, Close | Unlock):
            self.holdings.forget(request[0])
        self._last = number
        self._waiting[number] = request
        return number

    def has_answer(self, number: int) -> bool:
        """Whether `forget` returns one."""
        return number in self._answers

    def forget(self, number: int) -> Any:
        """The result or `Refusal`; None: there is none."""
        return self._answers.pop(number, (None, None))[1]

    def abandon(self, number: int) -> None:
        """Nobody waits for it any more: what it gives, if anything, goes back."""
        request, result = self._answers.pop(number, (None, None))
        if self.lost is not None:
            return
        if result is not None:
            self._give_back(request, result)
        elif number in self._waiting:
            self._abandoned.add(number)
            if type(self._waiting[number]) in WAITING:
                self._abandoned.add(self.ask(Cancel(number)))

    def owe(self, request: Any) -> None:
        """End something as soon as the daemon can: else it would stay as long as the program."""
        self._owed.append(request)

    def _pay(self) -> None:
        owed, self._owed = self._owed, []
        for request in owed:
            self._abandoned.add(self.ask(request))

    def take_returned(self, handle: int) -> Received | None:
        """A message of this queue that came when nobody waited for it any more."""
        messages = self._returned.get(handle)
        if not messages:
            return None
        message = messages.popleft()
        if not messages:
            del self._returned[handle]
        return message

    def register(self, key: Key, events_max: int = 0) -> Inbox:
        """From now on there is an inbox for this key."""
        inbox = self.inboxes[key] = Inbox(events_max)
        return inbox

    def end_opening(self, handle: int) -> None:
        """Nothing that belongs to it is wanted any more."""
        self.holdings.forget(handle)
        self._returned.pop(handle, None)
        for key in [key for key in self.inboxes if handle_of(key) == handle]:
            del self.inboxes[key]

    def fail(self, reason: ClusterError, *, is_over: bool = False) -> None:
        """The connection has ended."""
        self.is_over |= is_over
        if self.lost is None:
            self.lost = reason
            self.holdings.lose(reason)
            self.version += 1
            self._output.clear()

    # -- after another connection ------------------------------------------------------------------

    def follow(self, former: "Core") -> dict[int, int]:
        """Take over what the program had.

        Requests of `former` with which it may have got messages that nobody waited for any more:
        their numbers, and the queues.
        """
        self.inboxes, self._returned = former.inboxes, former._returned
        self.everything = former.everything
        self.holdings = former.holdings
        self.holdings.move()
        waiting = ((each, former._waiting.get(each)) for each in former._abandoned)
        return {number: each.handle for number, each in waiting if isinstance(each, Get)}

    def renewed(self, number: int, opened: Any) -> None:
        """An opening of the former connection is there again. Who waits for news looks himself."""
        self.holdings.renew(number, opened.handle)
        if isinstance(opened, GroupMembers):
            self.inboxes.pop(opened.handle, None)
            self._put(number, opened._replace(handle=number))
        elif isinstance(self.holdings.openings[number], OpenQueue):
            self._put(number, MessageArrived(number))

    def told_again(self, key: Key, result: Any) -> None:
        """Notices come again: what was missed is told, or that something may have been."""
        if isinstance(result, ClusterView):
            self._put(key, result)
        elif isinstance(key, tuple):
            assert self.welcome is not None
            self._put(key, lost_event(*key, self.welcome.node, 0))
        else:
            self._put(key, SectionsChanged(key, ()))

    def end(self, key: Key, reason: ClusterError) -> None:
        """It could not be had again."""
        for each, inbox in self.inboxes.items():
            if each == key or handle_of(each) == key:
                inbox.ended = reason
        if isinstance(key, int):
            self.holdings.end(key, reason)

    def give_back(self, handle: int, message: Received) -> None:
        """A message that came when nobody waited for it any more."""
        self._returned.setdefault(handle, deque()).append(message)
        self._put(handle, MessageArrived(handle))

    # -- the SocketCore interface ------------------------------------------------------------------

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes that are ready to be sent."""
        return len(self._output)

    @property
    def has_frames(self) -> bool:
        """Whether an interrupted `received` has to be called again before the next read."""
        return bool(self.received_counts or self._input.frames)

    def output(self) -> list[Buffer]:
        """Return the next buffers to send."""
        return [self._output]

    def sent(self, count: int = 0) -> None:
        """Discard `count` bytes of output, in addition to those recorded in `sent_counts`."""
        del self._output[:count]
        while self.sent_counts:
            del self._output[: self.sent_counts[-1]]
            self.sent_counts.pop()

    def space(self) -> memoryview:
        """Return the buffer for the next read."""
        return self._input.space()

    def received(self, count: int = 0) -> bool:
        """Process the bytes that were read into `space`. A protocol error fails the connection."""
        if count:
            self.received_counts.append(count)
        try:
            if self.received_counts:
                self._input.add(self.received_counts)
            for frame in self._input.frames[self._handled :]:
                self._handled += 1
                self._on_frame(decode_frame(frame))
        except WireError as error:
            text = f"The AIS daemon violated the protocol: {error}"
            self.fail(ClusterError(CsError.MESSAGE_ERROR, text))
        self.version += 1
        self._handled, self._input.frames = 0, []
        self._confirm()
        return True

    def on_disconnect(self, reason: str) -> None:
        """Fail the connection because the socket was closed or reported an error."""
        self.fail(ConnectionLost(f"Lost the connection to unisono-aisd ({reason}): is it running?"))

    def close(self) -> None:
        """Mark the connection as closed by the application."""
        self.fail(ConnectionLost("This connection is closed"), is_over=True)

    def disown(self) -> None:
        """Mark the connection as belonging to the parent process. Called after a fork."""
        self.fail(ConnectionLost("This process was forked: connect again"), is_over=True)

    def _on_frame(self, frame: Frame) -> None:
        if self.lost is not None:
            return
        value = decode_body(frame)
        match frame.kind:
            case FrameKind.WELCOME:
                self._on_welcome(value)
            case FrameKind.RESULT:
                self._on_answer(frame.sequence, value)
            case FrameKind.NOTICE:
                self._on_notice(value)
            case FrameKind.GOODBYE:
                self.fail(ended_by(value))
            case _:
                raise WireError(f"the daemon sends a frame of kind {frame.kind}")

    def _on_welcome(self, welcome: Welcome) -> None:
        if welcome.version != VERSION:
            text = f"The daemon speaks version {welcome.version}, this library {VERSION}: install"
            self.fail(ClusterError(CsError.VERSION, f"{text} the same version of both"))
        self.welcome = welcome

    def _on_answer(self, number: int, answer: Response) -> None:
        request = self._waiting.pop(number, None)
        if request is None:
            return  # after a change of the membership answers may come again
        result = read_answer(answer)
        if type(request) in LASTING and not isinstance(result, Refusal):
            result = self.holdings.heard(request, result)
        if answer.code != CsError.TRY_AGAIN:
            self._pay()
        if number in self._abandoned:
            self._abandoned.discard(number)
            if answer.code == CsError.TRY_AGAIN and isinstance(request, _ENDING):
                self.owe(request)
            self._give_back(request, result)
            return
        if self.everything is None:  # notices may come before the program knows the number
            match result:
                case Locked(key) | GroupMembers(key) if key:
                    self.register(key)
                case Received():
                    inbox = self.inboxes.get(request.handle)
                    if inbox is not None and inbox.readers > 1:  # the next one has to look, too
                        inbox.put(MessageArrived(request.handle))
        self._answers[number] = request, result
        self.answered.append(number)

    def _give_back(self, request: Any, result: Any) -> None:
        """Nobody waits for this any more."""
        match result:
            case Locked(lock) if lock:
                self._abandoned.add(self.ask(Unlock(lock)))
            case Opened(handle) | GroupMembers(handle) if handle:
                self._abandoned.add(self.ask(Close(handle)))
            case Received():
                self.give_back(request.handle, result)

    def _on_notice(self, notice: Any) -> None:
        notice = self.holdings.to_program(notice)
        match notice:
            case Closed(0, reason):
                self.fail(ConnectionLost(_text(reason)))
            case Closed(handle, reason):
                self.end(handle, ClusterError(CsError.BAD_HANDLE, _text(reason)))
            case EventDelivered(handle, subscription):
                self._put((handle, subscription), notice)
            case QuorumChanged(has_quorum):
                self.has_quorum = has_quorum
                if has_quorum:
                    self._pay()
            case ClusterView():
                self._put(CLUSTER, notice)
            case LockWanted(lock):
                self._put(lock, notice)
            case _:
                self._put(getattr(notice, "handle", -1), notice)

    def _put(self, key: Key, notice: Any) -> None:
        inbox = self.inboxes.get(key) if self.everything is None else self.everything
        if inbox is not None:
            inbox.put(notice)

    def _confirm(self) -> None:
        """The daemons forget the answers up to here.

        A request that waits for long must not keep them for ever: when they are many, it is passed
        over. Its own answer is then lost if this node misses it and copies the state of another.
        """
        done = self._last if not self._waiting else min(self._waiting) - 1
        if self._last - done > _UNCONFIRMED_MAX:
            short = [at for at, each in self._waiting.items() if not may_wait(each)]
            done = min(short, default=self._last + 1) - 1
        if done > self._confirmed and self.lost is None:
            self._confirmed = done
            self._output += encode_frame(FrameKind.CONFIRMED, sequence=done)


def is_busy(error: ClusterError) -> bool:
    """Return True if the service refused a request that may succeed later."""
    return isinstance(error, Refusal) and error.code is CsError.TRY_AGAIN


def may_wait(request: Any) -> bool:
    """Whether the daemons may have this very request without an answer to it."""
    wants_reply = not isinstance(request, Send) or request.reply_bytes_max != NO_REPLY
    return type(request) in WAITING and request.timeout > 0 and wants_reply


def read_answer(answer: Response) -> Any:
    """The result, or `Refusal`."""
    if answer == DONE_RESPONSE:
        return DONE
    if answer.code == CsError.TIMEOUT:
        return TimeoutRefusal(_text(answer.reason), answer.part)
    if answer.code != CsError.OK:
        return Refusal(cs_error(answer.code), _text(answer.reason), answer.part)
    return decode_message(answer.body)


def result_of(found: Any) -> Any:
    """What `Core.forget` gave; raised if it is a Refusal."""
    if isinstance(found, Refusal):
        raise found
    return found


def ended_by(goodbye: Goodbye) -> ClusterError:
    """Why the daemon ends the connection. ConnectionLost: another one may be better."""
    code, text = cs_error(goodbye.code), _text(goodbye.reason)
    return ClusterError(code, text) if code in _FINAL else ConnectionLost(text)


def _text(reason: bytes) -> str:
    return reason.decode(errors="backslashreplace")
