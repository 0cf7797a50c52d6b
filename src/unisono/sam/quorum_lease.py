"""Renewal of a lease for as long as the local daemon proves that it is in a quorate ring.

Asking the daemon is not enough. One that has just thawed, or whose ring is stuck, still answers
with the quorum that it used to have. Each renewal therefore sends three messages through the ring,
one after the other, and only then asks. The first may be delivered with a stale token that the
daemon still had. The second needs the token to go round all members, or a new ring. A new ring may
deliver it before the votes have been counted again, but accepts the third only after that. The
lease counts from the time at which the first message was sent.

Every call to the daemon can block, so all of this runs in a thread of its own.
"""

import os
import select
import threading
from contextlib import ExitStack, closing
from typing import Final

from unisono._base.errors import ClusterError, ClusterTimeout, CsError, UsageError, WireError
from unisono._base.holds import FAILURE_DETECTION_SECONDS, default_lease
from unisono._base.ids import MS, SECOND, Pid
from unisono.engine.client.cmap_client import count_configured_nodes, read_failure_detection_ms
from unisono.engine.client.instance import find_instance
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.engine.client.service import Service
from unisono.engine.wire.ipc import cpg, qb
from unisono.sam.cluster import is_unresponsive
from unisono.sam.guardian import now
from unisono.sam.lease import Lease

RENEWALS_PER_LEASE: Final = 10
_RETRY_NS: Final = SECOND // 2
"""The interval between attempts to connect, and between copies of an undelivered message."""
_RENEWAL_INTERVAL_NS_MAX: Final = SECOND
_MESSAGES_PER_RENEWAL: Final = 3
_CLOSE_SECONDS_MAX: Final = 1.0


class _Closed(Exception):
    """Unwinds the thread after `close`."""


class QuorumLease:
    """The thread that renews `lease`. Errors that retrying cannot fix go to `Lease.fail`."""

    def __init__(self, lease: Lease, instance: str | None, timeout_ns: int | None) -> None:
        self._lease = lease
        self._instance = instance
        self._timeout_ns = timeout_ns
        self._watch = QuorumWatch(instance)
        self._is_quorate = False
        self._stop_reader, self._stop_writer = os.pipe()
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="unisono.sam.quorum", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop renewing. If the daemon is hung, the thread ends when its call times out."""
        self._is_closed = True
        os.close(self._stop_writer)
        self._thread.join(_CLOSE_SECONDS_MAX)

    def _run(self) -> None:
        try:
            self._reconnect_forever()
        except _Closed:
            pass
        except Exception as error:  # noqa: BLE001  # raised again by the supervisor
            self._lease.fail(error)
        finally:
            os.close(self._stop_reader)

    def _reconnect_forever(self) -> None:
        has_found_daemon = False
        while True:
            try:
                with ExitStack() as stack:
                    stack.enter_context(closing(self._watch))
                    self._is_quorate = self._watch.open()
                    has_found_daemon = True
                    if self._watch.is_open:
                        self._renew_forever(stack.enter_context(Service("cpg", self._instance)))
            except (ClusterError, WireError) as error:
                if not has_found_daemon and not is_unresponsive(error):
                    raise
            has_found_daemon = True
            self._lease.revoke()
            self._wait([], now() + _RETRY_NS)

    def _renew_forever(self, ring: Service) -> None:
        self._check_provider()
        timeout_ns = self._timeout_ns or self._default_timeout_ns()
        interval_ns = min(timeout_ns // RENEWALS_PER_LEASE, _RENEWAL_INTERVAL_NS_MAX)
        group = b"unisono.sam/" + os.urandom(8).hex().encode()
        ring.execute(cpg.encode_join(group, Pid(os.getpid()), 0))
        while True:
            sent_at = now()
            if self._is_quorate:
                for _ in range(_MESSAGES_PER_RENEWAL):
                    self._send_round_ring(ring)
                # A proof that a freeze has interrupted would restart the program for the last
                # moments of its lease. The next attempt follows immediately.
                if self._confirm() and now() - sent_at < timeout_ns // 2:
                    self._lease.extend(sent_at + timeout_ns)
            self._wait([], sent_at + interval_ns)

    def _check_provider(self) -> None:
        if (
            not self._watch.has_provider
            and count_configured_nodes(find_instance(self._instance)) > 1
        ):
            raise UsageError(
                "quorum=True cannot take effect, because the daemon has no quorum provider and "
                "calls every partition quorate: set quorum.provider to corosync_votequorum"
            )

    def _default_timeout_ns(self) -> int:
        seconds = read_failure_detection_ms(find_instance(self._instance)) / 1_000
        return int(default_lease(seconds or FAILURE_DETECTION_SECONDS) * SECOND)

    def _send_round_ring(self, ring: Service) -> None:
        """Send a message to our private group, and wait until it is delivered."""
        nonce = os.urandom(8)
        request = cpg.mcast_header(len(nonce), cpg.GUARANTEE_SAFE) + nonce
        resend_at, delay_ns = 0, _RETRY_NS
        while True:
            while (event := ring.read_event()) is not None:
                is_message = qb.message_id(event) == cpg.Response.DELIVER
                if is_message and cpg.decode_deliver(event).payload == nonce:
                    return
            if now() >= resend_at:  # Corosync drops messages that arrive while it synchronises
                if delay_ns > 64 * _RETRY_NS:
                    raise ClusterTimeout("the ring does not deliver messages")
                resend_at = now() + _RETRY_NS
                if ring.try_send(request):
                    resend_at, delay_ns = now() + delay_ns, 2 * delay_ns
            self._wait(ring.descriptors(), resend_at)

    def _confirm(self) -> bool:
        """Return True if the daemon says that it is quorate, after all earlier notifications."""
        try:
            is_quorate = self._watch.query()
        except ClusterError as error:
            if error.code is CsError.TRY_AGAIN:
                return False
            raise
        if not is_quorate:
            self._lease.revoke()
        self._read_notifications()
        return is_quorate and self._is_quorate

    def _wait(self, descriptors: list[int], until: int) -> None:
        """Wait for an event or until the given time, and act on quorum notifications."""
        poll = select.poll()
        for descriptor in (*descriptors, *self._watch.descriptors(), self._stop_reader):
            poll.register(descriptor, select.POLLIN)
        poll.poll(max(0, (until - now()) // MS + 1))
        if self._is_closed:
            raise _Closed
        if self._watch.is_open:
            self._read_notifications()

    def _read_notifications(self) -> None:
        for is_quorate in self._watch.read():
            self._is_quorate = is_quorate
            if not is_quorate:
                self._lease.revoke()
        if not self._watch.is_open:
            raise ClusterError(CsError.LIBRARY, "the daemon has closed the connection")
