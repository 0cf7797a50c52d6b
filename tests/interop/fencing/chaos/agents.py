"""Sends requests with our agent's code, in threads, or with Debian's fence_xvm."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from itertools import cycle
from typing import Final

from tests.interop.fencing.chaos.steps import GUESTS, Request
from tests.rigs.namespaces.machine import SECONDS_MAX
from tests.rigs.namespaces.network import Namespace, Network, enter
from unisono.fencing.agent.options import Options
from unisono.fencing.agent.transports import send_request

FENCE_XVM: Final = "/usr/sbin/fence_xvm"
KEY_FILE: Final = "/run/fence_xvm.key"


class Answer(StrEnum):
    DONE = "done"
    """Success. For `status`: the guest is on."""
    IS_OFF = "is off"
    FAILED = "failed"
    SILENT = "silent"
    """No host accepted the request."""
    ABANDONED = "abandoned"
    """A host accepted the request but did not respond in time. It may still execute it."""

    @property
    def is_success(self) -> bool:
        return self in (Answer.DONE, Answer.IS_OFF)


class Agents:
    def __init__(self, our_machine: Namespace, xvm_machine: Namespace, key: bytes) -> None:
        self._key = key
        self._xvm_machine = xvm_machine
        self._addresses = cycle(range(100, 250))
        self._threads = ThreadPoolExecutor(
            len(GUESTS), initializer=enter, initargs=(our_machine.pid,)
        )
        xvm_machine.path(KEY_FILE).write_bytes(key)

    def close(self) -> None:
        self._threads.shutdown()

    def send(self, request: Request, seconds: int) -> Answer:
        """Send a request and wait for the answer. Only one at a time may use fence_xvm."""
        if request.agent == "fence_xvm":
            return self._run_fence_xvm(request, seconds)
        return self._threads.submit(self._send, request, seconds).result()

    def _send(self, request: Request, seconds: int) -> Answer:
        options = Options()
        options.set("action", request.operation)
        options.set("timeout", str(seconds))
        options.set("callback_port", "49152-65535")  # never fall back to a port that is reused
        if request.target:
            options.set("plug", request.target)
            options.set("use_uuid", str(request.target == request.uuid))
        if request.agent == "tcp":
            options.set("ipaddr", Network.addresses(request.host)[0])
        response = send_request(options, request.agent, self._key, lambda *_: None)
        if response.result < 0:
            return Answer.ABANDONED
        return Answer.SILENT if response.failure_reason else _answer(response.result)

    def _run_fence_xvm(self, request: Request, seconds: int) -> Answer:
        # fence_xvm always listens on port 1229 and cannot tell which request a callback belongs
        # to. A new address keeps it from taking a late response to its previous request.
        self._xvm_machine.ip(
            f"addr flush dev eth0\naddr add 10.77.0.{next(self._addresses)}/24 dev eth0\n"
            "route replace 224.0.0.0/4 dev eth0\n"
        )
        argv = [FENCE_XVM, "-k", KEY_FILE, "-t", str(seconds), "-o", request.operation]
        argv += ["-u"] * (request.target == request.uuid) + ["-n", request.target]
        try:
            done = self._xvm_machine.run(*argv, timeout=min(2 * seconds, SECONDS_MAX))
        except subprocess.TimeoutExpired:
            return Answer.ABANDONED
        return Answer.SILENT if "Timed out" in done.stdout else _answer(done.returncode)


def _answer(result: int) -> Answer:
    return {0: Answer.DONE, 2: Answer.IS_OFF}.get(result, Answer.FAILED)
