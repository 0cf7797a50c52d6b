"""A client for the simulator that speaks the protocol by hand."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, ClassVar, Self

from unisono._os.socket_driver import Socket
from unisono.replication.levels import LEVELS
from unisono.store.client.remote.dial import dialer
from unisono.store.wire import messages
from unisono.store.wire.payloads import decode_error, decode_value
from unisono.store.wire.plain_values import encode

HELLO = messages.Hello(messages.VERSION, bytes(messages.SECRET_BYTES), 1, 1, "", LEVELS, "")
_secrets = count(1)


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


class LoopStream:
    """A connection that queues whatever the socket does not take."""

    def __init__(self, stream: Socket, on_input: Callable[[bytes], None]) -> None:
        self.is_open = True
        self._socket, self._on_input, self._unsent = stream, on_input, b""
        stream.watch_readable(self._read)

    def send(self, data: bytes = b"") -> None:
        if self.is_open:
            self._unsent += data
            try:
                while self._unsent:
                    self._unsent = self._unsent[self._socket.sendmsg([self._unsent], (), 0) :]
            except BlockingIOError:
                pass
            except OSError:  # the reader notices a lost connection
                self._unsent = b""
            self._socket.watch_writable(self.send if self._unsent else None)

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._socket.close()

    def _read(self) -> None:
        with suppress(BlockingIOError):
            if count := self._socket.recv_into(buffer := memoryview(bytearray(65_536))):
                self._on_input(buffer[:count].tobytes())
            else:
                self.close()


class RawClient:
    """The clients of one simulated process share an identity."""

    instances: ClassVar[list["RawClient"]] = []

    def __init__(self) -> None:
        self.received: list[messages.FromMember] = []
        self.answers: dict[int, messages.Reply | messages.Failed] = {}
        self.ids, self.numbers = count(1), count(1)
        self.secret = next(_secrets).to_bytes(messages.SECRET_BYTES)
        self.lease = 0
        self.link: LoopStream
        self._input = bytearray()

    @classmethod
    async def connect(cls, node: int = 1, *, says_hello: bool = True, seconds: float = 8) -> Self:
        """Connect, and try to open a session unless `seconds` is 0."""
        dial, self = dialer.get(), cls()
        assert dial is not None
        self.link = LoopStream(await dial(f"node{node}:7000"), self._on_input)
        cls.instances.append(self)
        if says_hello:
            self.send(HELLO)
        if says_hello and seconds:
            self.lease = await self.ask(messages.OpenSession, self.secret, seconds) or 0
            self.answers.clear()
        return self

    @classmethod
    def close_all(cls) -> None:
        while cls.instances:
            cls.instances.pop().link.close()

    def send(self, *items: messages.FromClient | bytes) -> None:
        frames = [
            each if isinstance(each, bytes) else messages.encode_frame(each) for each in items
        ]
        self.link.send(b"".join(frames))

    def stop_reading(self) -> None:
        self.link._socket.watch_readable(None)

    async def ask(self, request: Callable[..., messages.FromClient], *fields: Any) -> Any:
        self.send(request(number := next(self.ids), *fields))
        return await self.answer(number)

    async def answer(self, request: int) -> Any:
        """Return the value of a reply, or None if the connection closes first."""
        await until(lambda: request in self.answers or not self.link.is_open)
        if isinstance(answer := self.answers.get(request), messages.Failed):
            raise decode_error(answer.error)
        return answer and decode_value(answer.value)

    def read(self, kind: str, name: bytes, method: str, *arguments: Any) -> int:
        self.send(messages.Read(request := next(self.ids), kind, name, method, encode(arguments)))
        return request

    def write(self, kind: str, name: bytes, command: str, *arguments: Any, times: int = 1) -> int:
        runs, request = encode([[command, len(arguments), arguments * times]]), next(self.ids)
        self.send(messages.Write(request, next(self.numbers), 0, (), kind, name, runs))
        return request

    def _on_input(self, data: bytes) -> None:
        self._input += data
        while (message := messages.take_from_member(self._input)) is not None:
            self.received.append(message)
            if isinstance(message, messages.Reply | messages.Failed):
                self.answers[message.id] = message
