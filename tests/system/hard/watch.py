"""Shared by runs of this folder: clients that notice every change, hole and silence.

watch = Watch(lab, 20)          a client on each host sends a number every 20 ms, for 20 s
...                             something happens
watch.report("what happened")
"""

import json
import threading
import time
from collections.abc import Callable

import unisono
from tests.system.hard.lab import Lab, say
from unisono import blocking

PAUSE_SECONDS = 0.02


class Watcher:
    """One client: counts what it gets from each sender."""

    def __init__(self, seconds: float, protocol: str) -> None:
        self.begin = time.monotonic()
        self.end = self.begin + seconds
        node = blocking.connect(protocol=protocol, reconnect=True, timeout=60)
        node.open()
        self.group = node.group("watch")
        self.group.join()
        self.sent = self.got = self.missing = self.gaps = 0
        self.views: list[str] = []
        self.errors: list[str] = []
        self.silence = (0.0, 0.0)
        """The longest time without a message of its own, and when it ended."""
        self._heard = self.begin
        self._last: dict[unisono.Member, int] = {}

    def at(self) -> float:
        return round(time.monotonic() - self.begin, 1)

    def send(self) -> None:
        """Send numbers until the time is over."""
        while time.monotonic() < self.end:
            if self._tried(lambda: self.group.send(b"%d" % self.sent)):
                self.sent += 1
            time.sleep(PAUSE_SECONDS)

    def read(self) -> None:
        """Read until a second later."""
        while time.monotonic() < self.end + 1:
            self._tried(self._next)

    def _tried(self, action: Callable[[], object]) -> bool:
        try:
            action()
        except TimeoutError:
            return False
        except unisono.ClusterError as error:
            self.errors.append(f"{self.at()}: {error!r}"[:150])
            time.sleep(0.3)
            return False
        return True

    def _next(self) -> None:
        match self.group.next(0.5):
            case unisono.Message(sender=sender, data=data):
                now = time.monotonic()
                if sender == self.group.me:
                    self.silence = max(self.silence, (round(now - self._heard, 2), self.at()))
                    self._heard = now
                number = int(data)
                self.got += 1
                self.missing += number != self._last.get(sender, number - 1) + 1
                self._last[sender] = number
            case unisono.View(members=members, joined=joined, left=left):
                nodes = "".join(str(member.node_id) for member in members)
                if not self.views or not self.views[-1].endswith(f":{nodes}"):
                    self.views.append(f"{self.at()}:{nodes}")
                for member in [*joined, *left]:
                    self._last.pop(member, None)
            case unisono.Gap():
                self.gaps += 1
                self._last.clear()


def watch(seconds: float, protocol: str) -> None:
    """The program of each client."""
    watcher = Watcher(seconds, protocol)
    say("ready")
    threading.Thread(target=watcher.send, daemon=True).start()
    watcher.read()
    names = ("sent", "got", "missing", "gaps", "silence", "views", "errors")
    say(json.dumps({name: getattr(watcher, name) for name in names}))


class Watch:
    """A watcher on every host; done when it has reported."""

    def __init__(self, lab: Lab, seconds: float, protocol: str = "stream") -> None:
        self._seconds = seconds
        self._clients = {n: lab.client(n, watch, seconds, protocol) for n in lab.nodes}
        for client in self._clients.values():
            client.wait_ready()

    def report(self, title: str) -> None:
        """Print what each has seen."""
        say("==", title)
        for n, client in self._clients.items():
            text = client.result(self._seconds + 30)
            if not text.startswith("{"):
                say(f"  {n}: NOTHING", text)
                continue
            seen = json.loads(text.splitlines()[0])
            longest, at = seen["silence"]
            say(
                f"  {n}: sent {seen['sent']} got {seen['got']} missing {seen['missing']}"
                f" gaps {seen['gaps']} silence {longest} s at {at}, views",
                *seen["views"][:14],
                *seen["errors"][:3],
            )
