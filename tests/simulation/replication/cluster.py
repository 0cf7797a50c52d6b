"""The fast system under test: real replica cores on models of the daemons, links and disks."""

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import count
from random import Random
from typing import Final

from msgspec.structs import replace

from tests.simulation.replication.disk import Disk
from tests.simulation.replication.groups import Groups, Message
from tests.simulation.replication.history import Request
from tests.simulation.replication.ledger import Ledger
from tests.simulation.replication.links import ModelLinks
from tests.simulation.replication.member import Member, PersistentState
from tests.simulation.replication.message_text import describe_message
from tests.simulation.replication.plan import HOSTS, Action, Plan
from tests.simulation.replication.system import Observer
from unisono._base.ids import SECOND
from unisono._base.levels import Levels
from unisono.replication.levels import DEFAULT_LEVEL
from unisono.replication.protocol.configuration import ProcessId, Reconfiguration
from unisono.replication.protocol.local_state import LocalState
from unisono.replication.protocol.messages import MEMBER_ID_BYTES
from unisono.replication.protocol.settings import ReplicaSettings
from unisono.replication.protocol.storage import (
    Change,
    Contents,
    InstallSnapshot,
    Metadata,
    StageChunk,
    Transaction,
    cut_into_chunks,
)
from unisono.testing.simulator.scheduler import Scheduler

RECONFIGURATION_ATTEMPTS_NS: Final = (0, SECOND // 20, SECOND)
RECONFIGURATION_TIMEOUT_NS: Final = 2 * SECOND


class ModelCluster:
    """A `System` whose members are `ReplicaCore`s."""

    def __init__(
        self,
        plan: Plan,
        scheduler: Scheduler,
        observer: Observer,
        log: Callable[[str], object] | None,
    ) -> None:
        self.scheduler = scheduler
        self.observer = observer
        self.log: Callable[[str], object] = log or (lambda text: None)
        self.random = Random(f"{plan.seed}/model")
        self.groups = Groups(scheduler, self.random)
        self.counters: Counter[str] = Counter()
        self._links = ModelLinks(
            scheduler, self.random, self.groups, self._deliver_direct, plan.report_loss
        )
        self._plan = plan
        self._is_tracing = log is not None
        self.hosts = {
            number: PersistentState(number, Disk(self.random), scheduler) for number in HOSTS
        }
        self.levels: dict[int, Levels] = {}
        """The format levels of the hosts that run another release."""
        self.after_iteration: Callable[[], object] = lambda: None
        """Called after each iteration of a member's event loop."""
        self.stopped: set[ProcessId] = set()
        """The processes that have left the group cleanly."""
        if leases := plan.leases:
            self.levels = dict.fromkeys(HOSTS, Levels(DEFAULT_LEVEL, leases.level))
            for number, rate in leases.clock_rates.items():
                self.hosts[number].clock_rate = rate
        self._pids = count(1)
        self._backup = Contents()

    def count_events(self) -> Counter[str]:
        """Return the event counts of all members so far."""
        running = (host.member.core.counters for host in self.hosts.values() if host.member)
        return sum(running, self.counters)

    def send(
        self,
        sender: ProcessId,
        data: bytes,
        recipients: tuple[ProcessId, ...] = (),
        *,
        is_report: bool = False,
        is_safe: bool = False,
    ) -> None:
        """Send a member's message to the recipients, or multicast it if there are none."""
        assert sender not in recipients, "there is no link from a process to itself"
        if self._is_tracing:
            names = ",".join(str(host) for host, _ in recipients) or "all"
            self.log(f"{sender[0]}:   to {names}: {describe_message(data)}")
        indirect = []
        for target in recipients:
            if {sender[0], target[0]} <= self._plan.direct_hosts:
                self._links.send(sender, target, data, is_report=is_report)
            else:
                indirect.append(target)
        if indirect or not recipients:
            self.groups.send(Message(sender, data, is_safe, tuple(indirect)))

    def _deliver_direct(self, source: ProcessId, target: ProcessId, data: bytes) -> None:
        if (member := self.hosts[target[0]].member) and member.process == target:
            member.deliver_direct(data, source)

    def start(self, host: int, size: int) -> None:
        """Start a member, and its daemon if necessary."""
        plan, process = self._plan, (host, next(self._pids))
        settings = ReplicaSettings(str(host), size, plan.is_durable, plan.is_mergeable, plan.tuning)
        settings = self._apply_levels(host, settings)
        member = self.hosts[host].member = Member(self, self.hosts[host], process, settings)
        member.has_safe_delivery = host in plan.direct_hosts
        member.has_leased_reads = plan.leases is not None
        self._connect(member)

    def _apply_levels(self, host: int, settings: ReplicaSettings) -> ReplicaSettings:
        return dataclasses.replace(settings, levels=self.levels.get(host, settings.levels))

    def _connect(self, member: Member) -> None:
        host = member.process[0]
        if self.hosts[host].member is member:
            self.groups.start_daemon(host)
            self.groups.join(member.process, member.deliver)

    def _member(self, host: int) -> Member:
        member = self.hosts[host].member
        assert member is not None
        return member

    def shut_down(self, host: int, action: Action) -> None:
        """End a running member."""
        self._member(host).exit(is_clean=action is Action.STOP)
        self.hosts[host].member = None
        if action is Action.POWER_OFF:
            self.groups.kill_daemon(host)

    def submit(self, request: Request) -> None:
        """Submit a request to a running member."""
        self._member(request.host).submit(request)

    def read(self, host: int) -> Sequence[int]:
        """Return the ledger of a running member."""
        return self._member(host).ledger.writes

    def sees_strangers(self, host: int) -> bool:
        """Return True if a running member reports members of another cluster."""
        return bool(self._member(host).core.mismatches)

    def partition(self, sides: Mapping[int, int]) -> None:
        """Connect exactly those hosts that are on the same side."""
        self.groups.partition(sides)

    def disturb(self, host: int, action: Action, value: float) -> None:
        """Apply a fault that destroys no stored data, or repair it."""
        state = self.hosts[host]
        member = state.member
        match action:
            case Action.RESTART_DAEMON if member and self.groups.is_running(host):
                self.groups.kill_daemon(host)
                member.disconnect()
                self.scheduler.after(int(value * SECOND), self._connect, member)
            case Action.DELAY_LINKS:
                self._links.delays[host] = value
            case Action.GARBLE_LINKS:
                self._links.fault_rates[host] = value
            case Action.DELAY_PROCESS:
                state.process_delay = value
            case Action.DELAY_DISK:
                state.disk_delay = value
            case Action.FILL_DISK:
                state.is_full = True
            case Action.DISCARD_STATE if member:
                member.core.discard_state()
            case Action.SET_CLOCK:
                state.clock_offset = value
            case Action.REPAIR:
                state.process_delay, state.disk_delay, state.is_full = 0, 0, False
            case _:
                pass
        if member:
            member.wake()

    def alter_disk(self, host: int, action: Action) -> None:
        """Copy, damage or replace a member's store."""
        self.hosts[host].disk.alter(action)

    def reconfigure(self, host: int, add: Collection[int], remove: Collection[int]) -> None:
        """Ask a running member to change the voters, and repeat the request a few times."""
        member = self._member(host)
        request = Reconfiguration(tuple(map(str, sorted(add))), tuple(map(str, sorted(remove))))
        for delay in RECONFIGURATION_ATTEMPTS_NS:
            self.scheduler.after(delay, member.reconfigure, request)
        self.scheduler.after(RECONFIGURATION_TIMEOUT_NS, member.reconfigure, None)

    def back_up(self, host: int) -> bool:
        """Remember the committed part of a member's store."""
        contents = self.hosts[host].disk.read()
        if contents.damage or not (contents.metadata and contents.metadata.commit):
            return False
        self._backup = contents
        return True

    def seed_cluster(self, host: int, action: Action) -> Sequence[int] | None:
        """Replace a store with a snapshot that belongs to no cluster, as `unisono admin` does."""
        disk, ledger = self.hosts[host].disk, Ledger()
        state = LocalState(
            self._apply_levels(host, ReplicaSettings("", 1)), ledger, self.random.randbytes
        )
        for _ in state.load(self._backup if action is Action.RESTORE else disk.read()):
            pass
        if action is Action.FORCE_NEW_CLUSTER and not state.is_damaged:
            state.advance_commit(state.log.head.index)
        state.execute_all()
        header, records = state.executor.snapshot()
        if (old := header.configuration) is None:
            return None
        new = replace(old, cluster=b"", voters=(), predecessor=old.cluster or old.predecessor)
        new = replace(new, is_restored=action is Action.RESTORE)
        changes: list[Change] = [*map(StageChunk, count(), cut_into_chunks(records, 1_000))]
        header = replace(header, configuration=new)
        changes.append(InstallSnapshot(header, len(changes), discards_log=True))
        member, head = self.random.randbytes(MEMBER_ID_BYTES), header.position
        metadata = Metadata(member, b"", b"", header.view, header.view, head, head.index)
        disk.alter(Action.WIPE)
        disk.write(Transaction(metadata, changes))
        return ledger.writes
