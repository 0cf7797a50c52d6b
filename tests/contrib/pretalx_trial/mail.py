"""An SMTP server that records recipients, and can kill its client in the middle of a task."""

import time
from collections.abc import Callable
from contextlib import ExitStack
from socketserver import StreamRequestHandler, TCPServer
from threading import Thread

from tests.contrib.trial_rig.processes import HOST


class Sink(TCPServer):
    def __init__(self, stack: ExitStack, deliveries: dict[str, list[float]]) -> None:
        super().__init__((HOST, 0), _Handler)
        self.deliveries = deliveries
        """The times at which each address has received a mail."""
        self.trap: Callable[[], None] | None = None
        """What to call once instead of accepting a mail."""
        stack.enter_context(self)
        Thread(target=self.serve_forever).start()
        stack.callback(self.shutdown)


class _Handler(StreamRequestHandler):
    server: Sink

    def handle(self) -> None:
        if self.server.trap:
            self.server.trap()
            self.server.trap = None
            return
        recipient = ""
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            verb = line[:4].upper()
            if verb == b"RCPT":
                recipient = line.decode().partition("<")[2].partition(">")[0]
            elif verb == b"DATA":
                self.wfile.write(b"354 continue\r\n")
                if b".\r\n" not in self.rfile:
                    return
                self.server.deliveries.setdefault(recipient, []).append(time.monotonic())
            self.wfile.write(b"221 closing\r\n" if verb == b"QUIT" else b"250 ok\r\n")
