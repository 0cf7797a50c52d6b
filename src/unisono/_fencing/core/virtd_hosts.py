"""fence_virtd's hosts: their backend cpg, to reach machines while hosts are replaced one by one.

Interface:   `on_view` and `receive` for what their process group delivers, `drain` for what is to
             send; `find_owner` and `order` for requests of this host; `jobs` for those of theirs.
Corosync:    fence-agents agents/virt/server/cpg-virt.c, cpg.c.
Invariants:  who has sent a message is its owner, whatever it says; a reply counts only if it comes
             from the host that was asked. Nobody hears from here that an unknown machine is off.
Must not:    vouch for their machines: they do not say whether a lost host was fenced.
"""

from collections import deque
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from unisono._fencing.core.backend import Inventory, Machine, Outcome, Result, find
from unisono._fencing.limits import FENCING_HOST_MACHINES_MAX, FENCING_QUESTIONS_MAX
from unisono._fencing.wire.cpg_messages import Order, Store, decode_message, encode_message
from unisono._fencing.wire.protocol import DENIED, FAIL, ON, STATUS_OFF, SUCCESS

RUNNING = 1
OUTCOMES = {SUCCESS: Outcome.DONE, STATUS_OFF: Outcome.IS_OFF, DENIED: Outcome.DENIED}
RESULTS = {outcome: result for result, outcome in OUTCOMES.items()}


class Job(NamedTuple):
    """Another host wants a machine of this one switched; then call `reply`."""

    node: int
    order: Order


class VirtdHosts:
    """What this host hears in their group, and says there."""

    def __init__(self, node: int) -> None:
        self.node = node
        self.members: frozenset[int] = frozenset()
        """All nodes of the group, this one included."""
        self.jobs: deque[Job] = deque()
        self.results: dict[int, Result] = {}
        """What became of orders that were given here, by number."""
        self.malformed = 0
        self._local = Inventory(())
        self._machines: dict[int, dict[str, Machine]] = {}
        """By node; then by UUID, or by name without one."""
        self._lost: set[int] = set()
        """Nodes that are gone: nobody says whether machines run there."""
        self._awaited: dict[int, int] = {}
        """Who was asked, by number."""
        self._numbers = count(1)
        self._output: deque[bytes] = deque()

    # -- what the group delivers -------------------------------------------------------------------

    def on_view(self, nodes: Iterable[int]) -> None:
        """These nodes are in the group. Everybody tells of its machines then, for the newcomers."""
        former, self.members = self.members, frozenset(nodes)
        self._lost = (self._lost | former) - self.members
        self._machines = {
            node: {key: each._replace(is_on=False) for key, each in known.items()}
            for node, known in self._machines.items()
            if node in self.members
        }
        for number, node in list(self._awaited.items()):
            if node not in self.members:
                self._finish(number, Result(Outcome.SILENT, f"node {node} is gone"))
        self._store()

    def receive(self, data: bytes, node: int) -> None:
        """A message of this node."""
        try:
            message = decode_message(data)
        except ValueError:
            self.malformed += 1
            return
        if node == self.node:
            return
        if isinstance(message, Store):
            known = self._machines.setdefault(node, {})
            if len(known) < FENCING_HOST_MACHINES_MAX or message.uuid in known:
                machine = Machine(message.name, message.uuid.lower(), message.state == RUNNING)
                known[machine.uuid or machine.name] = machine
        elif not message.is_reply:
            self._on_order(message, node)
        elif message.requester == self.node and self._awaited.get(message.number) == node:
            outcome = OUTCOMES.get(message.result, Outcome.FAILED)
            self._finish(message.number, Result(outcome, f"node {node} says so"))

    def _on_order(self, order: Order, node: int) -> None:
        """Who has the machine serves it; of one that nobody has, the highest node has to speak."""
        self._store()
        machine = find(self._local, order.machine)
        if isinstance(machine, Machine):
            if self._may_serve(machine, order) and len(self.jobs) < FENCING_QUESTIONS_MAX:
                self.jobs.append(Job(node, order))
        elif self.node == max(self.members, default=0) and not self._find(order.machine):
            self.reply(Job(node, order), Result(Outcome.FAILED))

    def _may_serve(self, machine: Machine, order: Order) -> bool:
        """Whether this host speaks for it: where it is only defined, it can run at another one.

        All that have its definition would start it.
        """
        others = self._find(order.machine)
        is_elsewhere = any(is_on for is_on, _ in others) or (others and order.action == ON)
        return machine.is_on or not (self._lost or is_elsewhere)

    # -- what is to be sent ------------------------------------------------------------------------

    def drain(self) -> list[bytes]:
        """Messages for the group."""
        output, self._output = list(self._output), deque()
        return output

    def set_machines(self, inventory: Inventory) -> None:
        """The machines of this host; the others hear of it when they have changed."""
        if inventory != self._local:
            self._local = inventory
            self._store()

    def reply(self, job: Job, result: Result) -> None:
        """What became of a job."""
        number = RESULTS.get(result.outcome, FAIL)
        self._output.append(encode_message(job.order._replace(result=number, requester=job.node)))

    def _store(self) -> None:
        for name, uuid, is_on in self._local.machines:
            with suppress(ValueError):  # a name that is too long for them
                store = Store(name, uuid, self.node, RUNNING if is_on else 0)
                self._output.append(encode_message(store))

    # -- requests of this host ---------------------------------------------------------------------

    def find_owner(self, target: str, clear: Collection[int] | None = ()) -> int | None:
        """The other host that runs this machine; else one that has it, if that means anything.

        To them a machine is off where it is defined and does not run. That says nothing while it
        may run on a host that is gone, or on one of ours. `clear` are ours, the lost ones too, if
        it certainly runs on none of them.
        """
        is_on, node = max(self._find(target), default=(False, None))
        return node if is_on or (clear is not None and self._lost <= {*clear}) else None

    def _find(self, target: str) -> list[tuple[bool, int]]:
        """Which other hosts have it, and whether it runs there."""
        return [
            (machine.is_on, node)
            for node, known in self._machines.items()
            for machine in known.values()
            if machine.name == target or machine.uuid == target.lower() != ""
        ]

    def order(self, owner: int, action: int, target: str) -> int:
        """Have a machine switched there; the number under which `results` will have the outcome."""
        number = next(self._numbers)
        self._awaited[number] = owner
        self._output.append(encode_message(Order(number, target, action, 0)))
        return number

    def forget(self, number: int) -> None:
        """Nobody waits for it any more."""
        self._awaited.pop(number, None)
        self.results.pop(number, None)

    def _finish(self, number: int, result: Result) -> None:
        del self._awaited[number]
        self.results[number] = result
