"""The pure decision function of cluster mode.

`decide` is the only code that concludes that a VM is off in the cluster. It does so only if every
host has just reported that the VM is not running, has left with no VMs running, or was fenced after
it was lost. An unresponsive host is assumed to be able to run the VM, and nothing is done without
quorum.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from unisono._fencing.core.backend import Outcome
from unisono._fencing.wire.protocol import OFF, ON, REBOOT, STATUS


class PowerState(Enum):
    """A host's reply to a status query. The values are sent on the wire."""

    ON = "on"
    OFF = "off"
    """The VM is defined on the host but not running."""
    ABSENT = "absent"
    NONE = "none"
    """The host's daemon or hypervisor did not respond."""


class HostState(NamedTuple):
    """The state of one host with respect to one VM. Indexes refer to the total order."""

    node: int
    name: str
    power_state: PowerState = PowerState.NONE
    """The reply of the host's current daemon; replies of earlier incarnations are ignored."""
    was_running: bool = False
    """Whether the host's last inventory, possibly from an earlier daemon, had the VM running."""
    lost_at: int = 0
    """Index at which the daemon left, or the node rejoined without one; 0 while it is present."""
    left_empty: bool = False
    """Whether the daemon shut down cleanly with no VMs running."""
    fenced: int = 0
    """Index of the latest fencing confirmation for this host, or 0 if there is none."""

    @property
    def is_running_vm(self) -> bool:
        """Whether the host reports that it is running the VM."""
        return not self.lost_at and self.power_state is PowerState.ON

    @property
    def is_clear(self) -> bool:
        """Whether the VM is known not to be running on this host."""
        if self.lost_at:
            return self.left_empty or self.fenced > self.lost_at
        return self.power_state in (PowerState.OFF, PowerState.ABSENT)


class Situation(NamedTuple):
    """The input to `decide`."""

    action: int
    hosts: tuple[HostState, ...]
    is_quorate: bool = True
    is_known: bool = True
    """Whether any host has ever reported the VM."""
    is_ambiguous: bool = False
    """Whether the target matches more than one VM."""
    was_stopped_everywhere: bool = False
    """Whether the previous query also found the VM running on no host."""
    was_stopped: bool = False
    """Whether a host has stopped or restarted the running VM for this request."""
    restarted: frozenset[int] = frozenset()
    """Hosts that have restarted the VM for this request."""
    unknown_is_off: bool = False
    """Whether to report unknown VMs as off, as fence_virtd does."""


class Step(Enum):
    """The kind of step that the coordinator takes next."""

    RESPOND = auto()
    """Respond to the agent."""
    EXECUTE = auto()
    """Send a power command, then query all hosts again."""
    QUERY = auto()
    """Query all hosts again, because one round can miss a migrating VM."""
    WAIT = auto()
    """Withhold the response until the situation changes."""


class Decision(NamedTuple):
    """The next step for a request, with a reason for the log."""

    step: Step
    reason: str
    outcome: Outcome = Outcome.SILENT
    """The outcome to report, for RESPOND."""
    action: int = 0
    """The power action, for EXECUTE."""
    hosts: tuple[int, ...] = ()
    """Node IDs of the hosts that must execute the action."""


UNKNOWN_TEXT: Final = "no host in this cluster has ever reported this VM: check the name"
AMBIGUOUS_TEXT: Final = "the target matches several VMs: use a UUID or rename one"


def decide(situation: Situation) -> Decision:
    """Return the next step for a request. The order of the checks is significant."""
    if not situation.is_quorate:
        return Decision(Step.WAIT, "this partition has no quorum")
    if situation.is_ambiguous:
        return Decision(Step.RESPOND, AMBIGUOUS_TEXT, Outcome.FAILED)
    running = [host for host in situation.hosts if host.is_running_vm]
    if running:
        return _decide_on(situation, running)
    if not situation.is_known and not situation.unknown_is_off:
        return Decision(Step.RESPOND, UNKNOWN_TEXT, Outcome.FAILED)
    wait_reason = _wait_for_unknown_host(situation)
    if wait_reason is not None:
        return wait_reason
    if not (situation.was_stopped_everywhere or situation.was_stopped):
        return Decision(Step.QUERY, "no host reports the VM running")
    return _decide_off(situation)


def _decide_on(situation: Situation, running: list[HostState]) -> Decision:
    """Decide for a running VM, which may be on two hosts during a migration or after a fault."""
    where = f"the VM is running on {' and '.join(host.name for host in running)}"
    if situation.action in (STATUS, ON):
        return Decision(Step.RESPOND, where, Outcome.DONE)
    old = tuple(host.node for host in running if host.node not in situation.restarted)
    if not old:
        return _wait_for_unknown_host(situation) or Decision(
            Step.RESPOND, f"restarted: {where}", Outcome.DONE
        )
    is_restart = situation.action == REBOOT and len(running) == 1
    return Decision(Step.EXECUTE, where, action=REBOOT if is_restart else OFF, hosts=old)


def _wait_for_unknown_host(situation: Situation) -> Decision | None:
    """Return a WAIT decision if a host in an unknown state may be running the VM.

    Once a host has stopped the VM for this request, the VM cannot have migrated, so only hosts that
    were last seen running it still matter.
    """
    for host in situation.hosts:
        is_relevant = host.was_running or not situation.was_stopped
        if is_relevant and not (host.is_clear or host.is_running_vm):
            return Decision(Step.WAIT, f"the VM may be running on {host.name}, {describe(host)}")
    return None


def _decide_off(situation: Situation) -> Decision:
    """Decide for a VM that is known to be off everywhere."""
    if situation.action == STATUS:
        return Decision(Step.RESPOND, "the VM is off on all hosts", Outcome.IS_OFF)
    if situation.action != ON:
        return Decision(Step.RESPOND, "the VM is off on all hosts", Outcome.DONE)
    for host in situation.hosts:
        if not host.lost_at and host.power_state is PowerState.OFF:
            return Decision(
                Step.EXECUTE, "the VM is off on all hosts", action=ON, hosts=(host.node,)
            )
    return Decision(Step.RESPOND, "the VM is not defined on any available host", Outcome.FAILED)


def describe(host: HostState) -> str:
    """Return a relative clause that explains why the host's state is unknown, with a remedy."""
    if not host.lost_at:
        return "which has not replied: check its unisono-fenced log (fence_virtd never replies)"
    confirm = f"run `unisono fence confirm {host.name}` if it is off"
    if host.fenced:
        return f"which has not been fenced since it was last lost: {confirm}"
    return f"which is lost and not confirmed as fenced: {confirm}"
