"""Chooses random steps that make sense in the current state of the site.

Healthy periods alternate with outages of one or two faults. Both consist of rounds, in which
administrators work on the guests and then every guest gets a request. There are no scenarios.
"""

import time
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final, TypeVar

from tests.interop.fencing_chaos.evidence import Evidence, File, Process
from tests.interop.fencing_chaos.site import FENCED, Site
from tests.interop.fencing_chaos.steps import (
    GUESTS,
    HOSTS,
    SHARED_NAME,
    Batch,
    GuestAction,
    HostAction,
    Mode,
    Request,
    Step,
    own_names,
)

# The values of these tables are relative weights.
OPERATIONS: Final = {"off": 3, "reboot": 3, "on": 2, "status": 3}
OPERATIONS_WHEN_OFF: Final = {"off": 1, "reboot": 1, "on": 4, "status": 2}
FAULTS: Final = {"stop": 5, "kill": 3, "freeze": 3, "partition": 2, "power_off": 3, "blackout": 0.5}
MIGRATION_OPTIONS: Final = ("--persistent", "--undefinesource", "--p2p")
TIMEOUT_SECONDS: Final = {3: 7, 10: 1}
"""Most agents give up early to save time. The others outlast the daemons' internal timeouts."""
STALL_SECONDS: Final = 6
RACE_PROBABILITY: Final = 0.15
_Choice = TypeVar("_Choice")


class Generator:
    def __init__(self, site: Site, seed: int) -> None:
        self._site = site
        self._random = Random(f"{seed} {site.mode}")
        self._has_libvirt = site.mode is not Mode.QMP
        # Independent hosts cannot know of a second instance, so they promise nothing about one.
        self._is_cluster = site.mode is not Mode.INDEPENDENT
        self._stalled: set[int] = set()
        """Hosts that get no more guests in this outage, as the hook takes long to refuse each."""

    def steps(self) -> Iterator[Step]:
        """Yield steps for ever. The caller must execute each before it asks for the next."""
        while True:
            for _ in range(self._random.randint(2, 5)):
                yield from self._round()
            for _ in range(self._pick({1: 3, 2: 1})):
                yield from self._fault()
                for _ in range(self._pick({0: 1, 1: 2, 2: 2})):
                    yield from self._round()
            yield from self._repair()

    def _pick(self, weights: dict[_Choice, float]) -> _Choice:
        return self._random.choices(list(weights), list(weights.values()))[0]

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    # -- Hosts -------------------------------------------------------------------------------------

    def _fault(self) -> Iterator[Step]:
        verb, n = self._pick(FAULTS), self._random.choice(HOSTS)
        if self._chance(0.3):
            yield from self._evacuate(n)
        if verb == "blackout":
            yield from (HostAction("power_off", n) for n in HOSTS)
            yield from self._restart_daemons()
        elif verb == "partition":
            yield HostAction(verb, n, "with agents" if self._chance(0.3) else "")
        elif verb == "power_off":
            # An image written during an outage is unknown to the cluster, so to confirm its host
            # would be to give up that image.
            has_image = any(image.host == n for image in self._site.evidence().images)
            may_confirm = self._is_cluster and (self._site.is_healthy or not has_image)
            yield HostAction(verb, n)
            if may_confirm and self._chance(0.7):
                if self._chance(0.5):
                    yield from self._round()
                yield HostAction(
                    "confirm", n, str(self._random.choice([m for m in HOSTS if m != n]))
                )
                yield from self._round()
        else:
            daemons = self._site.hosts[n].daemons
            yield HostAction(verb, n, self._pick({d: 2 if d == FENCED else 1 for d in daemons}))

    def _evacuate(self, n: int) -> Iterator[Step]:
        """Migrate the guests away from a host, as before planned maintenance."""
        for uuid in GUESTS:
            guest = self._site.evidence().of(uuid)
            for process in guest.processes:
                if process.host == n and (migration := self._migration(process, guest)):
                    yield from self._watch(migration)

    def _repair(self) -> Iterator[Step]:
        if self._site.isolated:
            yield HostAction("heal")
        yield from self._restart_daemons()
        if self._chance(0.3):
            yield self._batch()  # while the hosts are rejoining
        yield HostAction("settle")
        self._stalled.clear()

    def _restart_daemons(self) -> Iterator[Step]:
        """Bring back all hosts and daemons in random order, sometimes with a round in between."""
        hosts = self._site.hosts
        yield from (HostAction("power_on", n) for n in HOSTS if not hosts[n].is_powered)
        missing = [(n, d) for n in HOSTS for d in hosts[n].daemons if not hosts[n].is_responsive(d)]
        self._random.shuffle(missing)
        interruption = self._random.randrange(2 * len(missing) + 1)
        for index, (n, daemon) in enumerate(missing):
            if index and index == interruption:
                yield from self._round()
            yield HostAction("start", n, daemon)

    # -- Guests ------------------------------------------------------------------------------------

    def _round(self) -> Iterator[Step]:
        for uuid in GUESTS:
            for _ in range(self._pick({0: 2, 1: 4, 2: 3, 3: 1})):
                if choices := self._guest_actions(uuid, self._site.evidence().of(uuid)):
                    yield from self._watch(self._pick(choices))
        yield self._batch()

    def _watch(self, action: GuestAction) -> Iterator[Step]:
        started = time.monotonic()
        yield action
        if self._site.mode is Mode.HOOK and time.monotonic() - started > STALL_SECONDS:
            self._stalled.add(action.destination or action.host)

    def _free_hosts(self, occupants: Sequence[Process | File]) -> list[int]:
        excluded = self._stalled | {occupant.host for occupant in occupants}
        return [n for n in HOSTS if self._site.can_manage(n) and n not in excluded]

    def _guest_actions(self, uuid: str, guest: Evidence) -> dict[GuestAction, float]:
        """Return the possible actions with their weights."""
        hosts = [n for n in HOSTS if self._site.can_manage(n)]
        choices: dict[GuestAction, float] = {}
        if guest.processes:
            choices |= self._process_actions(self._random.choice(guest.processes), guest)
        if idle := self._free_hosts(guest.processes):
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
        choices = {GuestAction("undefine", uuid, n): 0.7}
        if self._is_cluster:
            options = ("--disable",) if self._chance(0.5) else ()
            choices[GuestAction("autostart", uuid, n, options=options)] = 0.7
        if all(item.host != n for item in guest.live):
            choices[GuestAction("rename", uuid, n, self._new_name(uuid, besides=name))] = 2
        return choices

    def _migration(self, process: Process, guest: Evidence) -> GuestAction | None:
        site = self._site
        free = [n for n in self._free_hosts(guest.live) if n != site.isolated]
        if not free or not site.can_manage(process.host) or process.host == site.isolated:
            return None
        destination = self._pick_host(free)
        name = next((d.name for d in guest.definitions if d.host == destination), process.name)
        options = tuple(option for option in MIGRATION_OPTIONS if self._chance(0.3))
        options = options if self._has_libvirt else ()
        return GuestAction("migrate", process.uuid, process.host, name, destination, options)

    def _pick_host(self, hosts: Sequence[int]) -> int:
        """Choose a host, preferably one with a fault."""
        return self._pick({n: 3 if self._site.fault_of(n) else 1 for n in hosts})

    def _name_on(self, n: int, uuid: str, guest: Evidence) -> str:
        """Return the guest's name on a host, or choose one if it has none there."""
        return next((item.name for item in guest.items if item.host == n), self._new_name(uuid))

    def _new_name(self, uuid: str, besides: str = "") -> str:
        first, second = own_names(uuid)
        weights = {first: 8.0, second: 2.0, SHARED_NAME: 0.4 * self._is_cluster}
        return self._pick({name: weight for name, weight in weights.items() if name != besides})

    # -- Requests ----------------------------------------------------------------------------------

    def _batch(self) -> Batch:
        evidence = self._site.evidence()
        requests: list[Request] = []
        affected: set[str] = set()
        for uuid in self._random.sample(GUESTS, len(GUESTS)):
            request = self._request(uuid, evidence.of(uuid), may_use_fence_xvm=not requests)
            uuids = evidence.denoted_by(request.target) | {uuid}
            if not uuids & affected:
                requests.append(request)
                affected |= uuids
        seconds = self._pick(TIMEOUT_SECONDS)
        return Batch(tuple(request._replace(timeout_seconds=seconds) for request in requests))

    def _request(self, uuid: str, guest: Evidence, *, may_use_fence_xvm: bool) -> Request:
        operation = self._pick(OPERATIONS if guest.live else OPERATIONS_WHEN_OFF)
        names = [item.name for item in guest.items]
        is_current = names and self._chance(0.9)
        name = self._random.choice(names if is_current else own_names(uuid))
        request = Request(operation, uuid, uuid if self._chance(0.35) else name)
        if may_use_fence_xvm:
            request = request._replace(agent="fence_xvm")
        elif self._is_cluster and self._chance(0.15):
            request = request._replace(agent="tcp", host=self._random.choice(HOSTS))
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
