"""Machines as people know them: on which host they are, and what an order has done to them.

Interface:   `Hosts` asks; `Report` is what came of an order.
Invariants:  an order is for one machine, named as the user did. If several hosts answer, it goes
             only to the one that has the machine: others would answer that it has failed. Where
             one answers for all, that can be another one each time.
"""

from copy import copy
from typing import Final, NamedTuple

from unisono._base.errors import UnisonoError
from unisono._fencing.agent.options import Options, pack_address
from unisono._fencing.agent.transports import MULTICAST, Answer, ask, ask_every
from unisono._fencing.wire.protocol import (
    DENIED,
    HOST_LIST,
    HOSTLIST,
    OFF,
    ON,
    REBOOT,
    STATUS,
    STATUS_OFF,
    SUCCESS,
)

QUESTION_SECONDS_MAX: Final = 5
"""Hosts say at once what machines they have, or never."""
DONE: Final = {ON: "on", OFF: "off", REBOOT: "on"}
"""What a machine should be after each order."""


class HostError(UnisonoError):
    """Hosts do not answer, or not as wanted; the text says what to do."""


class Machine(NamedTuple):
    """One of a host's list; `host` is empty where nobody says who answers."""

    name: str
    uuid: str
    is_on: bool
    host: str

    def is_meant(self, wanted: str) -> bool:
        """Whether this is its name or UUID."""
        return wanted == self.name or wanted.lower() == self.uuid != ""


class Report(NamedTuple):
    """What an order has come to; states are `on`, `off` or `unknown`."""

    machine: str
    host: str
    before: str
    state: str
    is_done: bool
    reason: str = ""


class Hosts:
    """Everybody who can be asked, by one transport."""

    def __init__(self, options: Options, transport: str, key: bytes) -> None:
        self._options = options
        self._transport = transport
        self._key = key
        self._are_several = False
        """Whether each host answers for itself."""

    def machines(self) -> list[Machine]:
        """All that hosts list. HostError when none answers."""
        options = self.options_for(HOSTLIST)
        answers = ask_every(options, self._transport, self._key, _ignore)
        if not any(answer.result == HOST_LIST for answer in answers):
            raise failure(answers[-1])
        self._are_several = len({answer.host for answer in answers if answer.host}) > 1
        return [
            Machine(*row, answer.host)
            for answer in answers
            for row in answer.machines
            if answer.result == HOST_LIST
        ]

    def find(self, wanted: str) -> Machine | None:
        """The machine of this name or UUID, if a host lists it; of several hosts, where it runs.

        HostError when several machines have the name.
        """
        found = [each for each in self.machines() if each.is_meant(wanted)]
        if len({(each.name, each.uuid) for each in found}) > 1:
            several = ", ".join(f"{each.name} ({each.uuid}, host {each.host})" for each in found)
            raise HostError(f"{wanted!r} means several machines: {several}; name one by its UUID")
        return max(found, key=lambda each: each.is_on, default=None)

    def state(self, machine: str, host: str = "") -> str:
        """`on` or `off`; HostError when nobody says."""
        answer = self.order(STATUS, machine, host)
        if answer.result not in (SUCCESS, STATUS_OFF):
            raise failure(answer)
        return "on" if answer.result == SUCCESS else "off"

    def order(self, action: int, machine: str, host: str = "") -> Answer:
        """One request to one host, or to all."""
        return ask(self.options_for(action, machine, host), self._transport, self._key, _ignore)

    def options_for(self, action: int, machine: str = "", host: str = "") -> Options:
        """The options of one request."""
        options = copy(self._options)
        options.action = action
        options.plug = machine
        if host and self._are_several and self._transport == MULTICAST:
            options.hosts = (pack_address(host.partition("%")[0]),)
        if action == HOSTLIST:
            options.timeout = min(options.timeout, QUESTION_SECONDS_MAX)
        return options

    def switch(self, action: int, wanted: str) -> Report:
        """Give an order, then look. HostError when nobody answers."""
        known = self.find(wanted)
        name, host = (known.name or known.uuid, known.host) if known else (wanted, "")
        before = self.state(wanted, host) if known else "unknown"
        answer = self.order(action, wanted, host)
        if answer.result != SUCCESS:
            reason = str(failure(answer))
            if not known and not answer.problem:
                reason = f"no host lists {wanted!r}: `unisono fence check` says why"
            return Report(name, answer.host, before, before, False, reason)
        state = self.state(wanted, host) if known else DONE[action]
        is_done = state == DONE[action] or (action == REBOOT and before == "off")
        reason = "" if is_done else f"the host says that it is done, but {name} is {state}"
        return Report(name, answer.host, before, state, is_done, reason)


def failure(answer: Answer) -> HostError:
    """Why an answer is none that helps, and what to do."""
    if answer.result == DENIED:
        return HostError("the host does not allow it: see `groups` in its fence_virt.conf")
    if answer.problem:
        return HostError(f"{answer.problem}: `unisono fence check` finds out why")
    return HostError("the host could not do it: its log says why")


def _ignore(event: str, detail: str) -> None:
    """Only the agent's debugging shows single steps."""
