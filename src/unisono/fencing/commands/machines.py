"""Client that locates VMs on their hosts and verifies power operations.

If several hosts respond independently, a command is accepted only from the host that has the VM,
because the others would report failure. In cluster mode one host responds for all, and it may be a
different one each time.
"""

from copy import copy
from typing import Final, NamedTuple

from unisono._base.errors import UnisonoError
from unisono.fencing.agent.options import Options, pack_address
from unisono.fencing.agent.transports import MULTICAST, Response, send_request, send_request_to_all
from unisono.fencing.wire.protocol import (
    DENIED,
    EXPLAIN,
    EXPLANATION,
    HOST_LIST,
    HOSTLIST,
    OFF,
    ON,
    REBOOT,
    STATUS,
    STATUS_OFF,
    SUCCESS,
)

QUERY_SECONDS_MAX: Final = 8
"""Timeout for list requests and diagnostics. fence_virtd needs 5 s to give up on a blocked port."""
EXPECTED_STATES: Final = {ON: "on", OFF: "off", REBOOT: "on"}
"""The expected power state after each action."""


class HostError(UnisonoError):
    """No host responded, or the request failed. The message suggests a remedy."""


class Machine(NamedTuple):
    """An entry of a host's VM list. `host` is empty unless the transport is multicast."""

    name: str
    uuid: str
    is_on: bool
    host: str

    def matches(self, target: str) -> bool:
        """Return True if the argument is this VM's name or UUID."""
        return target == self.name or target.lower() == self.uuid != ""


class Report(NamedTuple):
    """The result of a power operation. The states are `on`, `off` or `unknown`."""

    machine: str
    host: str
    before: str
    state: str
    is_done: bool
    reason: str = ""


class Hosts:
    """Sends requests to the hosts that are reachable over one transport."""

    def __init__(self, options: Options, transport: str, key: bytes) -> None:
        self._options = options
        self._transport = transport
        self._key = key
        self.responders: list[str] = []
        """The hosts that responded to the last list request; only one does in cluster mode."""

    def machines(self) -> list[Machine]:
        """Return the VMs of all responding hosts; raise HostError if no host sends a list."""
        options = self.options_for(HOSTLIST)
        responses = send_request_to_all(options, self._transport, self._key, _ignore)
        if not any(response.result == HOST_LIST for response in responses):
            raise failure(responses[-1])
        self.responders = sorted({response.host for response in responses if response.host})
        return [
            Machine(*row, response.host)
            for response in responses
            for row in response.machines
            if response.result == HOST_LIST
        ]

    def find(self, target: str) -> Machine | None:
        """Return the VM with this name or UUID, preferring the host that runs it, or None.

        Raises:
            HostError: If no host responds or the name is ambiguous.
        """
        found = [vm for vm in self.machines() if vm.matches(target)]
        if len({vm.uuid or vm.name for vm in found}) > 1:
            candidates = ", ".join(f"{vm.name} ({vm.uuid}, host {vm.host})" for vm in found)
            raise HostError(
                f"{target!r} matches several VMs: {candidates}; specify one by its UUID"
            )
        return choose(found)

    def state(self, machine: str, host: str = "") -> str:
        """Return "on" or "off"; raise HostError if the status request fails."""
        response = self.send(STATUS, machine, host)
        if response.result not in (SUCCESS, STATUS_OFF):
            raise failure(response)
        return "on" if response.result == SUCCESS else "off"

    def is_gone(self, machine: str) -> bool:
        """Return True if a VM that no host lists is off. fence_virtd says that of any name."""
        return (
            self.send(STATUS, machine, seconds_max=QUERY_SECONDS_MAX).result == STATUS_OFF
            and self.send(EXPLAIN, machine, seconds_max=QUERY_SECONDS_MAX).result == EXPLANATION
        )

    def send(self, action: int, machine: str, host: str = "", seconds_max: int = 0) -> Response:
        """Send one request, accepting only the response of `host` if several hosts respond."""
        options = self.options_for(action, machine, host)
        options.timeout = min(options.timeout, seconds_max or options.timeout)
        return send_request(options, self._transport, self._key, _ignore)

    def options_for(self, action: int, machine: str = "", host: str = "") -> Options:
        """Return a copy of the options, adjusted for one request."""
        options = copy(self._options)
        options.action = action
        options.plug = machine
        if host and len(self.responders) > 1 and self._transport == MULTICAST:
            options.hosts = (pack_address(host.partition("%")[0]),)
        if action == HOSTLIST:
            options.timeout = min(options.timeout, QUERY_SECONDS_MAX)
        return options

    def switch(self, action: int, target: str) -> Report:
        """Perform a power operation and verify the result; raise HostError if no host responds."""
        known = self.find(target)
        name, host = (known.name or known.uuid, known.host) if known else (target, "")
        if known is None:
            before = "unknown"
        elif len(self.responders) > 1 and not known.is_on:
            before = "off"
        else:
            before = self.state(target, host)
        response = self.send(action, target, host)
        if response.result != SUCCESS:
            reason = str(failure(response))
            if not known and not response.failure_reason:
                reason = f"no host lists {target!r}: run `unisono fence check` to diagnose"
            return Report(name, response.host, before, before, False, reason)
        state = self._state_after(action, target, host) if known else EXPECTED_STATES[action]
        is_done = state == EXPECTED_STATES[action] or (action == REBOOT and before == "off")
        reason = "" if is_done else f"the host reported success, but {name} is {state}"
        return Report(name, response.host, before, state, is_done, reason)

    def _state_after(self, action: int, target: str, host: str) -> str:
        """Return the state after a successful operation.

        One of several independent hosts may be unable to confirm an off a second time.
        """
        if action != OFF:
            return self.state(target, host)
        if len(self.responders) > 1:
            return "off"
        return "on" if self.send(STATUS, target, host).result == SUCCESS else "off"


def choose(entries: list[Machine]) -> Machine | None:
    """Return the entry of the host that runs a VM, or one without a host if several may."""
    best = max(entries, key=lambda vm: vm.is_on, default=None)
    is_open = len({vm.host for vm in entries if vm.is_on}) > 1
    return best._replace(host="") if best and is_open else best


def failure(response: Response) -> HostError:
    """Convert an unsuccessful response to an error that suggests a remedy."""
    if response.result == DENIED:
        return HostError("permission denied by the host: check `groups` in its fence_virt.conf")
    if response.failure_reason:
        return HostError(f"{response.failure_reason}: run `unisono fence check` to diagnose")
    return HostError("the operation failed on the host: check the host daemon's log")


def _ignore(event: str, detail: str) -> None:
    """Discard a debug event."""
