"""A stub transport state machine that prefixes one byte instead of encrypting."""

from unisono.engine.config.settings import UST, LinkSettings, SecureSettings, TransportSettings
from unisono.engine.net.links.events import Begin, FramesReceived, PathLimit, Transmit
from unisono.engine.net.ust.events import SessionEstablished
from unisono.engine.ring_interface import SendAll, SendTo

ENVELOPE = b"\x55"


class StubMachine:
    """A stub machine that records its requests and sends over every link in `links`."""

    def __init__(self, me, others, links=(0,)):
        self.me = me
        self.others = others
        self.links = links
        self.effects = []
        self.requests = []
        self.sources = []
        self.expired = []
        self.due = None
        self.on_submit = None

    def submit(self, request, now):
        self.requests.append(request)
        if self.on_submit is not None:
            self.on_submit(request)
        match request:
            case Begin():  # pretend that all peers are connected
                self.effects += [SessionEstablished(node, b"", False) for node in self.others]
            case SendTo():
                self.send((request.target,), [request.datagram])
            case SendAll():
                self.send(self.others, request.datagrams)

    def send(self, nodes, datagrams):
        paths = tuple((node, link) for link in self.links for node in nodes)
        self.effects.append(Transmit(paths, [ENVELOPE + datagram for datagram in datagrams]))

    def receive(self, batch, source, node, link, now):
        self.sources.append((source, node, link))
        frames = [packet[1:] for packet in batch if packet[:1] == ENVELOPE]
        if node is not None and frames:
            self.effects.append(FramesReceived(node, frames))

    def expire(self, now):
        self.expired.append(now)
        self.due = None

    def deadline(self):
        return self.due

    def try_fast_send(self, datagram, now, target=0):
        """Decline, so that every datagram goes through `submit`."""

    def try_fast_receive(self, packet, node, link, now):
        """Decline, so that every packet goes through `receive`."""

    def drain(self):
        effects, self.effects = self.effects, []
        return effects

    def status(self, now):
        return {"peers": []}

    def requests_of(self, kind):
        return [request for request in self.requests if isinstance(request, kind)]

    def limits(self):
        return [(request.link, request.bytes) for request in self.requests_of(PathLimit)]


def secure_transport(*ports):
    """Return settings for `transport: ust` with one link per port."""
    links = tuple(LinkSettings(number, port) for number, port in enumerate(ports))
    return TransportSettings(UST, "", port=ports[0], secure=SecureSettings(links=links))
