"""Batched datagram transmission with sendmsg(2) and UDP_SEGMENT.

Equally sized datagrams are sent in one system call but are ordinary datagrams on the wire. Whatever
the kernel rejects is counted and dropped; the ring retransmits it. Compare ucast_sendmsg in
Corosync's exec/totemudpu.c.
"""

import errno
import socket
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.sockets import Ancillary, SocketAddress, segment_ancillary
from unisono.engine.limits import GSO_BYTES_MAX, GSO_SEGMENTS_MAX
from unisono.engine.net.links.datagram_batch import DatagramBatch
from unisono.engine.net.sockets.interface import OnLog, TransportCounters

_FULL: Final = frozenset({errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM})
_NO_SEGMENTATION: Final = frozenset(
    {errno.EINVAL, errno.EIO, errno.ENOPROTOOPT, errno.EOPNOTSUPP, errno.EMSGSIZE}
)
"""The errors for UDP_SEGMENT when the device, the path MTU or the kernel does not allow it."""
_TOO_LARGE: Final = frozenset({errno.EMSGSIZE, errno.EINVAL})
"""The errors for segments that exceed the interface's MTU; older kernels use EINVAL."""
TooLarge: TypeAlias = Callable[[int], bool]
"""A callback that returns whether a rejected datagram's size exceeds the interface's MTU."""


def make_batches(datagrams: Sequence[bytes]) -> list[DatagramBatch]:
    """Group datagrams, in order, into batches that can each be sent in one system call.

    The datagrams in a batch have the same size, except that the last may be shorter. Empty
    datagrams are skipped.
    """
    if isinstance(datagrams, DatagramBatch) and _is_sendable(datagrams):
        return [datagrams]
    datagrams = list(datagrams)
    batches: list[DatagramBatch] = []
    start = 0
    while start < len(datagrams):
        end = _batch_end(datagrams, start)
        if datagrams[start]:
            batches.append(DatagramBatch(b"".join(datagrams[start:end]), len(datagrams[start])))
        start = end
    return batches


def _is_sendable(batch: DatagramBatch) -> bool:
    size = len(batch.data)
    return size <= GSO_BYTES_MAX and size <= GSO_SEGMENTS_MAX * batch.step


def _batch_end(datagrams: Sequence[bytes], start: int) -> int:
    size = len(datagrams[start])
    if not size:  # an empty datagram cannot be a segment
        return start + 1
    limit = min(len(datagrams), start + min(GSO_SEGMENTS_MAX, GSO_BYTES_MAX // size or 1))
    end = start + 1
    while end < limit:
        length = len(datagrams[end])
        if length == size:
            end += 1
            continue
        return end + 1 if 0 < length < size else end
    return max(end, start + 1)


class Sender:
    """Sends from one socket, in batches if the kernel supports it."""

    __slots__ = ("_ancillary", "_counters", "_on_log", "_segmentation", "_socket", "_too_large")

    def __init__(
        self,
        sock: socket.socket,
        counters: TransportCounters,
        on_log: OnLog,
        too_large: TooLarge | None = None,
    ) -> None:
        """Wrap `sock`. Pass `too_large` if the socket has IP fragmentation disabled."""
        self._too_large = too_large
        self._socket = sock
        self._counters = counters
        self._on_log = on_log
        self._segmentation = True
        self._ancillary: dict[int, list[Ancillary]] = {}

    def send(self, datagram: bytes, address: SocketAddress) -> None:
        """Send one datagram, counting and dropping it on error."""
        self.send_each((datagram,), (address,))

    def send_each(self, datagrams: Sequence[bytes], addresses: Sequence[SocketAddress]) -> None:
        """Send every datagram, in order, to every address."""
        if len(datagrams) == 1 or not self._segmentation:
            for address in addresses:
                for datagram in datagrams:
                    try:
                        self._socket.sendto(datagram, address)
                    except OSError as error:
                        self._on_refused(error, datagram, address)
                    else:
                        self._counters.sent += 1
                        self._counters.bytes_sent += len(datagram)
            return
        batches = make_batches(datagrams)
        for address in addresses:
            for batch in batches:
                self._send_batch(batch, address)

    def _on_refused(self, error: OSError, datagram: bytes, address: SocketAddress) -> None:
        is_too_large = self._too_large
        if (
            error.errno == errno.EMSGSIZE
            and is_too_large is not None
            and is_too_large(len(datagram))
        ):
            self._counters.too_large += 1
        else:
            self._on_error(error, 1, address)

    def _send_batch(self, batch: DatagramBatch, address: SocketAddress) -> None:
        data, step = batch.data, batch.step
        if len(data) <= step:
            self.send(data, address)
            return
        if self._segmentation:
            try:
                self._socket.sendmsg((data,), self._segments_of(step), 0, address)
            except OSError as error:
                if self._handle_batch_error(error, batch, address):
                    return
            else:
                counters = self._counters
                counters.sent += len(batch)
                counters.bytes_sent += len(data)
                counters.batches_sent += 1
                return
        for datagram in batch:
            self.send(datagram, address)

    def _handle_batch_error(
        self, error: OSError, batch: DatagramBatch, address: SocketAddress
    ) -> bool:
        """Handle a rejected batch, and return False if its datagrams should be sent one by one."""
        is_too_large = self._too_large
        if is_too_large is not None and error.errno in _TOO_LARGE:
            if is_too_large(min(batch.step, len(batch.data))):
                self._counters.too_large += len(batch)
                return True
            # it is routed through an interface with a smaller MTU
            if error.errno == errno.EMSGSIZE:
                return False
        if error.errno not in _NO_SEGMENTATION:
            self._on_error(error, len(batch), address)
            return True
        self._segmentation = False
        self._on_log(Log(LogEvent.SEGMENTATION_REFUSED, error.errno or 0))
        return False

    def _segments_of(self, size: int) -> list[Ancillary]:
        ancillary = self._ancillary.get(size)
        if ancillary is None:
            if len(self._ancillary) >= GSO_SEGMENTS_MAX:  # bound the cache, since packet sizes vary
                self._ancillary.clear()
            ancillary = self._ancillary[size] = segment_ancillary(size)
        return ancillary

    def _on_error(self, error: OSError, lost: int, address: SocketAddress) -> None:
        if error.errno in _FULL:
            self._counters.send_dropped += lost
            return
        self._counters.send_errors += lost
        text = f"{address[0]}: {error.strerror}"
        self._on_log(Log(LogEvent.SEND_FAILED, error.errno or 0, lost, text))
