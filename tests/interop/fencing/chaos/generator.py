"""Chooses random steps that make sense in the current state of the site.

Healthy periods alternate with outages. An outage is a fault and a few further events, each chosen
from those that are possible. After each event comes a round, in which administrators work on some
guests and then each of these gets a request. There are no scenarios.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from itertools import cycle
from random import Random
from typing import Final, TypeAlias, TypeVar

from tests.interop.fencing.chaos.evidence import Evidence, File, Process
from tests.interop.fencing.chaos.fencing_history import POWER_AGENT, STORAGE_AGENT
from tests.interop.fencing.chaos.installation import FENCED, RING
from tests.interop.fencing.chaos.knowledge import REPORT_SECONDS
from tests.interop.fencing.chaos.layouts import Mode
from tests.interop.fencing.chaos.site import FROM_HOSTS, WITH_AGENTS, Site
from tests.interop.fencing.chaos.steps import (
    GUESTS,
    REBUILDS,
    SHARED_NAME,
    Batch,
    GuestAction,
    HostAction,
    Request,
    Step,
    own_names,
)

# The values of these tables are relative weights.
OPERATIONS: Final = {"off": 3, "reboot": 3, "on": 1.5, "status": 3}
OPERATIONS_WHEN_OFF: Final = {"off": 1, "reboot": 1, "on": 4, "status": 2}
DAEMON_FAULTS: Final = {"stop": 5, "kill": 3, "freeze": 3}
ISOLATIONS: Final = {"": 2, WITH_AGENTS: 1, FROM_HOSTS: 2}
FENCINGS: Final = {"fence": 2, "confirm": 1, "retire": 1}
CLOCK_ERRORS: Final = {"": 6, "7200": 2, "60": 0.5, "-7200": 0.5}
"""The seconds by which the date of a fencing is wrong."""
DOMAINS: Final = {"": 2, ".example.org": 1}
MIGRATION_OPTIONS: Final = ("--persistent", "--undefinesource", "--p2p")
TIMEOUT_SECONDS: Final = {3: 7, 10: 1}
"""Most agents give up early to save time. The others outlast the daemons' internal timeouts."""
STALL_SECONDS: Final = 6
LINGER_SECONDS: Final = 10
RACE_PROBABILITY: Final = 0.15
REBUILD_PROBABILITY: Final = 0.12
_Choice = TypeVar("_Choice")
_Event: TypeAlias = Callable[[], Iterator[Step]]


class Generator:
    def __init__(self, site: Site, seed: int) -> None:
        self._site = site
        self._seeds = Random(f"{seed} {site.layout.name}")
        self._random = Random(self._seeds.random())
        self._has_libvirt = site.mode is not Mode.QMP
        # Independent hosts cannot know of a second instance, so they promise nothing about one.
        self._is_cluster = site.layout.is_cluster
        self._stalled: set[int] = set()
        """Hosts that get no more guests in this outage, as the hook takes long to refuse each."""
        self._known_images: set[File] = set()
        """The saved images that the hosts had time to report before this outage."""
        self._guests = {uuid: uuid for uuid in GUESTS}
        """The UUID that each of the original guests has now."""
        self._rebuilds = {uuid: cycle(REBUILDS[uuid]) for uuid in GUESTS}
        self._affected: list[str] = []
        """The guests that the last event concerned, which the next round prefers."""

    def steps(self) -> Iterator[Step]:
        """Yield steps for ever. The caller must execute each before it asks for the next."""
        faults = [self._lose_host, self._break_daemon] * 2
        faults += [self._partition, self._maintain, self._cold_start]
        if self._is_cluster:
            faults += [self._maintain, self._fence_storage]
        if self._is_cluster and self._has_libvirt:
            faults += [self._reboot, self._replace_system] * 2
        yield from self._work_on(GUESTS)
        self._reseed()
        while True:
            for fault in self._random.sample(faults, len(faults)):
                for _ in range(self._random.randint(1, 2)):
                    yield from self._round()
                yield from self._event(fault)
                for _ in range(self._random.randint(1, 3) - (not self._is_cluster)):
                    yield from self._event(self._pick(self._sequels()))
                yield from self._repair()

    def _reseed(self) -> None:
        """Keep the choices about guests, which depend on timing, from shifting the faults."""
        self._random.seed(self._seeds.random())

    def _pick(self, weights: dict[_Choice, float]) -> _Choice:
        return self._random.choices(list(weights), list(weights.values()))[0]

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    # -- Hosts -------------------------------------------------------------------------------------

    def _event(self, event: _Event) -> Iterator[Step]:
        if self._chance(0.85):
            yield HostAction("wait", argument=str(REPORT_SECONDS))
            if self._site.is_healthy:
                self._known_images = set(self._site.evidence().images)
        yield from event()
        if not self._site.conditions().groups:
            if self._chance(0.15):
                yield self._batch(self._some_guests())  # before the hosts have noticed
            yield HostAction("detect")
        yield from self._round()

    def _sequels(self) -> dict[_Event, float]:
        """Return what can happen next in an outage, with weights."""
        conditions = self._site.conditions()
        is_served = bool(conditions.groups)
        is_fenced = any((*conditions.fenced.values(), *conditions.resigned.values()))
        has_lost = conditions.powered != self._site.layout.hosts
        may_reinstall = has_lost and self._may_reinstall()
        return {
            self._reinstall: 1 * may_reinstall,
            self._set_up_partly: 3 * bool(self._site.bare & conditions.powered),
            self._fence: (10 if has_lost else 3) * (is_served and bool(self._fenceable())),
            self._linger: 4 * (is_served and is_fenced),
            self._restart_survivor: (4 if is_fenced else 2) * is_served,
            self._boot_partly: (1.5 if is_served else 6) * has_lost,
            self._break_daemon: 0.7,
            self._partition: 0.3,
            self._lose_host: 0.3,
            self._cold_start: 0.7,
        }

    def _any_host(self) -> int:
        return self._random.choice(sorted(self._site.conditions().powered or self._site.hosts))

    def _any_daemon(self, n: int) -> str:
        return self._pick({d: 3 if d == FENCED else 1 for d in self._site.hosts[n].daemons})

    def _survivors(self) -> list[int]:
        return sorted(n for group in self._site.conditions().groups for n in group)

    def _break_daemon(self) -> Iterator[Step]:
        n = self._any_host()
        yield HostAction(self._pick(DAEMON_FAULTS), n, self._any_daemon(n))

    def _partition(self) -> Iterator[Step]:
        yield HostAction("partition", self._any_host(), self._pick(ISOLATIONS))

    def _lose_host(self) -> Iterator[Step]:
        n = self._any_host()
        self._affected = self._guests_on(n)
        if self._may_fence(n) and self._chance(0.5):
            yield HostAction("fence", n, self._pick(CLOCK_ERRORS))
        else:
            yield HostAction("power_off", n)

    def _fence_storage(self) -> Iterator[Step]:
        """Isolate a host in a cluster whose fence device cuts off only the storage."""
        n = self._random.choice(sorted(self._site.layout.hosts - {1}))  # host 1 reads Pacemaker
        self._affected = self._guests_on(n)
        yield HostAction("use_agent", argument=STORAGE_AGENT)
        yield from (HostAction("partition", n), HostAction("detect"))
        yield HostAction("fence_storage", n)

    def _maintain(self) -> Iterator[Step]:
        n = self._any_host()
        yield from self._shut_down(n, is_complete=self._chance(0.5))

    def _shut_down(self, n: int, *, is_complete: bool) -> Iterator[Step]:
        """Move or stop most of a host's guests, and stop its ring or all of it, cleanly."""
        self._affected = self._guests_on(n)
        for uuid in self._affected:
            verb = self._pick({"migrate": 2, "destroy": 3, "": 1})
            if verb == "migrate":
                yield from self._move(uuid)
            elif verb:
                yield GuestAction(verb, uuid, n)
        self._reseed()
        yield HostAction("wait", argument=str(REPORT_SECONDS))
        daemons = self._site.hosts[n].daemons
        if RING in daemons and self._chance(0.75):
            yield HostAction("leave", n)
        else:
            yield HostAction("stop", n, FENCED)
        if is_complete:
            yield from (HostAction("stop", n, each) for each in reversed(daemons))
            yield HostAction("power_off", n)

    def _reboot(self) -> Iterator[Step]:
        """Reboot or reset a host with autostart guests. It may take until the repair to boot."""
        n = self._any_host()
        guests = self._random.sample(list(self._guests.values()), 3)
        for uuid in guests:
            guest = self._site.evidence().of(uuid)
            if all(definition.host != n for definition in guest.definitions):
                yield GuestAction("define", uuid, n, self._name_on(n, uuid, guest))
            yield GuestAction("autostart", uuid, n)
        self._reseed()
        if self._chance(0.4):
            yield from self._shut_down(n, is_complete=True)
        else:
            yield HostAction("power_off", n)
        if self._chance(0.8):
            yield HostAction("detect")
            yield from self._power_on([n])
            yield from (HostAction("start", n, daemon) for daemon in self._site.hosts[n].daemons)
            if self._chance(0.7):
                yield HostAction("settle")
        self._affected = guests

    def _replace_system(self) -> Iterator[Step]:
        """Reinstall a host that was shut down, or that has failed and may have been fenced."""
        if self._chance(0.6):
            yield from self._shut_down(self._any_host(), is_complete=True)
        else:
            yield from self._lose_host()
        yield HostAction("detect")
        yield from self._reinstall()

    def _may_reinstall(self) -> bool:
        return self._is_cluster and self._has_libvirt and not self._site.bare

    def _reinstall(self) -> Iterator[Step]:
        """Boot a host with nothing but libvirt, and migrate some guests to it."""
        n = self._random.choice([n for n, host in self._site.hosts.items() if not host.is_powered])
        yield HostAction("reinstall", n)
        yield from self._power_on([n])
        yield from (HostAction("start", n, "libvirtd"), HostAction("detect"))
        self._stalled.discard(n)
        running = [uuid for each in self._site.hosts for uuid in self._guests_on(each)]
        self._affected = self._random.sample(running, min(len(running), 2))
        for uuid in self._affected:
            yield from self._move(uuid, n)
        self._reseed()

    def _set_up_partly(self) -> Iterator[Step]:
        """Start the daemons of a reinstalled host."""
        for n in sorted(self._site.bare & self._site.conditions().powered):
            yield from self._start_daemons([(n, each) for each in self._site.missing_daemons(n)])

    def _start_daemons(self, daemons: Sequence[tuple[int, str]]) -> Iterator[Step]:
        for n, daemon in daemons:
            if n in self._site.bare and daemon != "libvirtd":
                yield HostAction("set_up", n)
            yield HostAction("start", n, daemon)

    def _guests_on(self, n: int) -> list[str]:
        running = {process.uuid for process in self._site.evidence().processes if process.host == n}
        return [uuid for uuid in self._guests.values() if uuid in running]

    def _cold_start(self) -> Iterator[Step]:
        """Cut all power, and bring back all hosts or all but one."""
        hosts = list(self._site.hosts)
        yield from (HostAction("power_off", n) for n in hosts)
        yield from self._boot(self._random.sample(hosts, len(hosts) - self._chance(0.6)))

    def _may_fence(self, n: int) -> bool:
        """Return False if fencing would give up an image that the cluster may not know of."""
        images = {image for image in self._site.evidence().images if image.host == n}
        return self._is_cluster and images <= self._known_images

    def _fenceable(self) -> list[int]:
        site = self._site
        faulty = [n for n in site.hosts if site.fault_of(n) not in ("", "fenced host")]
        return [n for n in faulty if self._may_fence(n)]

    def _fence(self) -> Iterator[Step]:
        n, verb = self._random.choice(self._fenceable()), self._pick(FENCINGS)
        if verb == "fence":
            yield HostAction(verb, n, self._pick(CLOCK_ERRORS))
            return
        yield from (HostAction("power_off", n), HostAction("detect"))
        if any(image.host == n for image in self._site.evidence().images):
            verb = "confirm"  # retirement gives up all images
        if survivors := self._survivors():
            yield HostAction(verb, n, str(self._random.choice(survivors)))

    def _linger(self) -> Iterator[Step]:
        yield HostAction("wait", argument=str(LINGER_SECONDS))

    def _restart_survivor(self) -> Iterator[Step]:
        n = self._random.choice(self._survivors())
        daemon = self._any_daemon(n)
        yield HostAction(self._random.choice(("stop", "kill")), n, daemon)
        yield HostAction("start", n, daemon)

    def _boot_partly(self) -> Iterator[Step]:
        """Boot a host on which some daemons fail to start."""
        n = self._random.choice([n for n, host in self._site.hosts.items() if not host.is_powered])
        yield from self._power_on([n])
        daemons = self._site.hosts[n].daemons
        started = daemons[: self._random.randrange(1, len(daemons))]
        yield from self._start_daemons([(n, daemon) for daemon in started])

    def _power_on(self, hosts: Sequence[int]) -> Iterator[Step]:
        # An administrator has promised that a confirmed host starts nothing before it is seen, and
        # no daemon can see that a reinstalled one has lost its hook.
        site, conditions = self._site, self._site.conditions()
        is_promised = site.mode is not Mode.HOOK and conditions.fenced.keys() & hosts
        if site.isolated and (is_promised or conditions.unhooked):
            yield HostAction("heal")
        for n in hosts:
            if not site.hosts[n].is_powered:
                yield HostAction("power_on", n, self._pick(DOMAINS))

    def _move(self, uuid: str, destination: int = 0) -> Iterator[Step]:
        guest = self._site.evidence().of(uuid)
        for process in guest.processes[:1]:
            if migration := self._migration(process, guest, destination):
                yield from self._watch(migration)

    def _repair(self) -> Iterator[Step]:
        if self._site.isolated:
            yield HostAction("heal")
        yield from self._boot(list(self._site.hosts))
        if self._chance(0.3):
            yield self._batch(self._some_guests())  # while the hosts are rejoining
        yield HostAction("settle")
        if self._site.history.agent != POWER_AGENT:
            yield from (HostAction("use_agent", argument=POWER_AGENT), HostAction("settle"))
        self._stalled.clear()
        self._known_images.clear()

    def _boot(self, hosts: Sequence[int]) -> Iterator[Step]:
        """Bring back hosts and their daemons in random order, sometimes with a round in between."""
        yield from self._power_on(hosts)
        missing = [(n, daemon) for n in hosts for daemon in self._site.missing_daemons(n)]
        self._random.shuffle(missing)
        interruption = self._random.randrange(3 * len(missing) + 1)
        for index, (n, daemon) in enumerate(missing):
            if index and index == interruption:
                yield HostAction("detect")
                yield from self._round()
            yield from self._start_daemons([(n, daemon)])

    # -- Guests ------------------------------------------------------------------------------------

    def _some_guests(self) -> list[str]:
        """Choose the guests of a round, and more of them where the liveness rule is at stake."""
        is_degraded = bool(self._survivors()) and not self._site.is_healthy
        originals = self._random.sample(GUESTS, len(GUESTS))
        originals.sort(
            key=lambda uuid: self._guests[uuid] not in self._affected or self._chance(0.2)
        )
        self._affected = self._affected if is_degraded else []
        count = self._random.randint(2, 3) + is_degraded
        return [self._any_build(uuid) for uuid in originals[:count]]

    def _any_build(self, original: str) -> str:
        """Choose a guest, or sometimes what is left of it from before a rebuild."""
        left = {item.uuid for item in self._site.evidence().items}
        weights = {uuid: 1.0 for uuid in (original, *REBUILDS[original]) if uuid in left}
        return self._pick(weights | {self._guests[original]: 3})

    def _round(self) -> Iterator[Step]:
        if self._site.is_healthy:
            yield from self._tidy_up()
            yield from self._start_guests()
        if self._is_cluster and self._has_libvirt and self._chance(REBUILD_PROBABILITY):
            yield from self._rebuild(self._random.choice(GUESTS))
        guests = self._some_guests()
        yield from self._work_on(guests)
        yield self._batch(guests)

    def _rebuild(self, original: str) -> Iterator[Step]:
        """Replace a guest by a new one on one host, and leave its definitions on the others."""
        site, old = self._site, self._guests[original]
        guest = site.evidence().of(old)
        hosts = [n for n in self._free_hosts(()) if self._may_start_on(n) and not site.fault_of(n)]
        if not hosts or any(item.host not in hosts for item in guest.live):
            return
        n, new = self._random.choice(hosts), next(self._rebuilds[original])
        name = self._name_on(n, old, guest)
        yield from (GuestAction("destroy", old, process.host) for process in guest.processes)
        for each in site.evidence().definitions:
            if each.host == n and (each.uuid == old or each.name == name):
                yield GuestAction("undefine", each.uuid, n)
        for other in sorted({*hosts} - {n} - {each.host for each in guest.definitions}):
            yield GuestAction("define", old, other, name)
        self._guests[original] = new
        self._affected.append(new)
        yield GuestAction("define", new, n, name)
        yield from self._watch(GuestAction("start", new, n, name))

    def _tidy_up(self) -> Iterator[Step]:
        """Remove some definitions from before a rebuild, which keep the new guests from moving."""
        for each in self._site.evidence().definitions:
            if each.uuid not in self._guests.values() and self._chance(0.25):
                yield GuestAction("undefine", each.uuid, each.host)

    def _start_guests(self) -> Iterator[Step]:
        """Start most of the stopped guests, so that the next fault finds them running."""
        for uuid in self._guests.values():
            guest = self._site.evidence().of(uuid)
            if not guest.live and self._chance(0.7):
                hosts = [each.host for each in guest.definitions] or list(self._site.hosts)
                yield self._pick(self._start_actions(uuid, self._random.choice(hosts), guest))

    def _work_on(self, guests: Sequence[str]) -> Iterator[Step]:
        for uuid in guests:
            for _ in range(self._pick({0: 2 if self._site.is_healthy else 6, 1: 4, 2: 3, 3: 1})):
                if choices := self._guest_actions(uuid, self._site.evidence().of(uuid)):
                    yield from self._watch(self._pick(choices))
                    self._known_images &= set(self._site.evidence().images)

    def _watch(self, action: GuestAction) -> Iterator[Step]:
        started = time.monotonic()
        yield action
        if self._site.mode is Mode.HOOK and time.monotonic() - started > STALL_SECONDS:
            self._stalled.add(action.destination or action.host)

    def _free_hosts(self, occupants: Sequence[Process | File]) -> list[int]:
        excluded = self._stalled | {occupant.host for occupant in occupants}
        return [n for n in self._site.hosts if self._site.can_manage(n) and n not in excluded]

    def _may_start_on(self, n: int) -> bool:
        """Return False if the others believe in the host's hook, which has been lost."""
        return n not in self._site.conditions().unhooked

    def _guest_actions(self, uuid: str, guest: Evidence) -> dict[GuestAction, float]:
        """Return the possible actions with their weights."""
        hosts = [n for n in self._site.hosts if self._site.can_manage(n)]
        choices: dict[GuestAction, float] = {}
        if guest.processes:
            choices |= self._process_actions(self._random.choice(guest.processes), guest)
        if idle := [n for n in self._free_hosts(guest.processes) if self._may_start_on(n)]:
            choices |= self._start_actions(uuid, self._pick_host(idle), guest)
        if hosts and self._has_libvirt:
            choices |= self._definition_actions(uuid, self._random.choice(hosts), guest)
        return {action: weight for action, weight in choices.items() if weight}

    def _process_actions(self, process: Process, guest: Evidence) -> dict[GuestAction, float]:
        weights = {"kill": 0.7}
        if self._site.can_manage(process.host):
            weights |= {"pause": 1, "resume": 0.5, "panic": 1.5, "destroy": 0.7, "save": 0.7}
            if any(definition.host == process.host for definition in guest.definitions):
                weights["managed_save"] = 2
        choices = {GuestAction(v, process.uuid, process.host): w for v, w in weights.items()}
        if migration := self._migration(process, guest):
            choices[migration] = 4
        return choices

    def _start_actions(self, uuid: str, n: int, guest: Evidence) -> dict[GuestAction, float]:
        name = self._name_on(n, uuid, guest)
        is_saved_here = any(image.host == n for image in guest.images)
        if any(item.host != n for item in guest.live):
            factor = 0.1 if self._is_cluster else 0.0
        else:
            factor = 1.0
        is_defined = any(definition.host == n for definition in guest.definitions)
        weights = {
            "start": 10 * is_defined,
            "create": (3 if self._has_libvirt else 10) * (not is_saved_here),
            "restore": 10 * (self._site.manager.saved_file(uuid).exists() and not is_saved_here),
        }
        return {GuestAction(verb, uuid, n, name): factor * w for verb, w in weights.items()}

    def _definition_actions(self, uuid: str, n: int, guest: Evidence) -> dict[GuestAction, float]:
        name = self._name_on(n, uuid, guest)
        if all(definition.host != n for definition in guest.definitions):
            return {GuestAction("define", uuid, n, name): 8}
        choices = {GuestAction("undefine", uuid, n): 0.7 if uuid in self._guests.values() else 15}
        if self._is_cluster:
            options = ("--disable",) if self._chance(0.5) else ()
            choices[GuestAction("autostart", uuid, n, options=options)] = 0.7
        if all(item.host != n for item in guest.live):
            choices[GuestAction("rename", uuid, n, self._new_name(uuid, besides=name))] = 2
        return choices

    def _migration(self, process: Process, guest: Evidence, to: int = 0) -> GuestAction | None:
        site = self._site
        free = [n for n in self._free_hosts(guest.live) if n != site.isolated and to in (0, n)]
        if not free or not site.can_manage(process.host) or process.host == site.isolated:
            return None
        destination = self._pick_host(free)
        name = next((d.name for d in guest.definitions if d.host == destination), process.name)
        options = tuple(option for option in MIGRATION_OPTIONS if self._chance(0.3))
        options = options if self._has_libvirt else ()
        return GuestAction("migrate", process.uuid, process.host, name, destination, options)

    def _pick_host(self, hosts: Sequence[int]) -> int:
        """Choose a host, preferably one with a fault."""
        return self._pick({n: 2 if self._site.fault_of(n) else 1 for n in hosts})

    def _name_on(self, n: int, uuid: str, guest: Evidence) -> str:
        """Return the guest's name on a host, or choose one if it has none there."""
        return next((item.name for item in guest.items if item.host == n), self._new_name(uuid))

    def _new_name(self, uuid: str, besides: str = "") -> str:
        first, second = own_names(uuid)
        weights = {first: 8.0, second: 2.0, SHARED_NAME: 0.4 * self._is_cluster}
        return self._pick({name: weight for name, weight in weights.items() if name != besides})

    # -- Requests ----------------------------------------------------------------------------------

    def _batch(self, guests: Sequence[str]) -> Batch:
        evidence = self._site.evidence()
        requests: list[Request] = []
        affected: set[str] = set()
        for uuid in guests:
            request = self._request(uuid, evidence.of(uuid), may_use_fence_xvm=not requests)
            # The builds of a guest share their own names, so they count as one.
            uuids = {own_names(each)[0] for each in evidence.denoted_by(request.target) | {uuid}}
            if not uuids & affected:
                requests.append(request)
                affected |= uuids
        seconds = self._pick(TIMEOUT_SECONDS)
        self._reseed()
        return Batch(tuple(request._replace(timeout_seconds=seconds) for request in requests))

    def _request(self, uuid: str, guest: Evidence, *, may_use_fence_xvm: bool) -> Request:
        operation = self._pick(
            OPERATIONS if guest.live or not self._site.is_healthy else OPERATIONS_WHEN_OFF
        )
        names = [item.name for item in guest.items]
        is_current = names and self._chance(0.95)
        name = self._random.choice(names if is_current else own_names(uuid))
        request = Request(operation, uuid, uuid if self._chance(0.35) else name)
        if may_use_fence_xvm:
            request = request._replace(agent="fence_xvm")
        elif self._is_cluster and self._chance(0.15):
            request = request._replace(agent="tcp", host=self._any_host())
        if len(guest.processes) == 1 and self._chance(RACE_PROBABILITY):
            return self._add_race(request, guest)
        return request

    def _add_race(self, request: Request, guest: Evidence) -> Request:
        migration = self._migration(guest.processes[0], guest)
        if migration is None:
            return request
        # The migration may remove any name but the one on the destination.
        target = request.target if request.target == migration.name else request.uuid
        delay = round(self._random.uniform(-0.1, 0.5 if self._has_libvirt else 0.2), 3)
        return request._replace(target=target, migration=migration, delay_seconds=delay)
