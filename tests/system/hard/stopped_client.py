"""Clients that stand still for a while and go on, while others send.

What should happen: everybody gets the same messages in the same order (equal digests), or is told
that it was disconnected; the others are slowed down for a while at most.

    python -m tests.system.hard.stopped_client                                   four minutes, as root
"""

import hashlib
import sys
import threading
import time
from collections.abc import Sequence

import unisono
from tests.system.hard.lab import GO, Client, Lab, arguments, say
from unisono import blocking

STOPPED_SECONDS = 45
CLIENTS = 3


def numbers(protocol: str, seconds: float, pause: float, size: int) -> None:
    """A client: sends for a while after `go`, and reads until all have ended."""
    errors = []
    sent = 0
    node = blocking.connect(protocol=protocol)
    node.open()
    group = node.group("numbers")
    group.join()
    say("ready")

    def send() -> None:
        nonlocal sent
        sys.stdin.readline()
        end = time.monotonic() + seconds
        try:
            while time.monotonic() < end:
                group.send(b"%d " % sent + b"x" * size)
                sent += 1
                time.sleep(pause)
            group.send(b"end")
        except unisono.ClusterError as error:
            errors.append(f"send {sent}: {error!r}")

    threading.Thread(target=send, daemon=True).start()
    ended: set[unisono.Member] = set()
    digest, got = hashlib.sha256(), 0
    limit = time.monotonic() + seconds + 60
    try:
        while len(ended) < CLIENTS and time.monotonic() < limit:
            try:
                event = group.next(5)
            except TimeoutError:
                continue
            if isinstance(event, unisono.Message):
                digest.update(event.data)
                got += 1
                if event.data == b"end":
                    ended.add(event.sender)
    except unisono.ClusterError as error:
        errors.append(f"next: {error!r}")
    say(protocol, "sent", sent, "got", got, digest.hexdigest()[:8], "ends", len(ended), errors)


def exchange(clients: Sequence[Client], stopped: float = 0) -> None:
    """Let all begin at once; the first one may stand still for a while."""
    for client in clients:
        client.wait_ready()
    for client in clients:
        client.say(GO)
    if stopped:
        time.sleep(2)
        clients[0].stop_for(stopped)
    for client in clients:
        say("  ", client.line() or client.errors())
        client.kill()


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab() as lab:
        lab.form()
        for protocol in ("stream", "qb"):
            say(f"{protocol}: slow traffic, client 1 stands still for {STOPPED_SECONDS} s")
            clients = [lab.client(n, numbers, protocol, 50, 0.01, 500) for n in lab.nodes]
            exchange(clients, STOPPED_SECONDS)
            say(f"{protocol}: 1 MB from all at once")
            exchange([lab.client(n, numbers, protocol, 10, 0, 1_000_000) for n in lab.nodes])
            say("  ", [lab.usage(n)["rss_mb"] for n in lab.nodes], "MB")


if __name__ == "__main__":
    main()
