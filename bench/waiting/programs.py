"""Updates through real programs that use the ring: Pacemaker, and Proxmox's pmxcfs."""

import os
import signal
import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import count, cycle, islice
from pathlib import Path
from typing import Final, NamedTuple

from bench.engine.ring import NODES
from bench.waiting.rings import DEFAULT_SCHEDULING, Engine, form_rings
from tests.interop.engine.proxmox.cluster import Cluster, pmxcfs
from tests.interop.pacemaker import PRIVATE_STATE
from tests.rigs.namespaces.network import Namespace
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.processes.programs import wait_until
from tests.rigs.processes.usage import list_children

_TIMED_UPDATE: Final = """
start=${EPOCHREALTIME/./}
crm_attribute --type nodes --name load --update "$0" >&2 || exit
echo $((${EPOCHREALTIME/./} - start))
"""
_VM_CONFIGURATION_BYTES: Final = 500
_values = count()


class Program(NamedTuple):
    """A program that runs on a ring of each engine."""

    labs: dict[str, RingLab]
    update: Callable[[Namespace], float]
    """Makes one change on a host, and returns the microseconds that it took."""
    updates: int
    """The number of changes in a run."""

    def run(self, lab: RingLab, nodes: Sequence[int]) -> float:
        """Make changes on these nodes in turn, and return the median time."""
        turns = islice(cycle(nodes), self.updates)
        return statistics.median(self.update(lab.network.host(n)) for n in turns)


@contextmanager
def start_pacemaker(engines: Mapping[str, Engine]) -> Iterator[Program]:
    """Start Pacemaker without resources. An update sets a node's attribute with `crm_attribute`."""
    with form_rings(engines, NODES) as labs, ExitStack() as stack:
        for lab in labs.values():
            for n in lab.nodes:
                script = f"{PRIVATE_STATE}exec pacemakerd -f"
                stack.callback(_kill_family, lab.network.host(n).start("sh", "-c", script).pid)
        for lab in labs.values():
            _wait_for_pacemaker(lab)
        yield Program(labs, _update_attribute, updates=2 * NODES)


def _kill_family(pid: int) -> None:
    for each in [pid, *list_children(pid)]:
        with suppress(ProcessLookupError):
            os.kill(each, signal.SIGKILL)


def _wait_for_pacemaker(lab: RingLab) -> None:
    host = lab.network.host(1)
    online = f"Online: [ {' '.join(f'host{n}' for n in lab.nodes)} ]"
    wait_until(lambda: online in host.run("crm_mon", "-1").stdout, describe=lab.describe, pause=1)
    host.check("crm_attribute", "--name", "stonith-enabled", "--update", "false")


def _update_attribute(host: Namespace) -> float:
    time.sleep(0.05)  # An update starts a transition, which the next one should not wait for.
    return float(host.check("env", "LC_ALL=C", "bash", "-c", _TIMED_UPDATE, str(next(_values))))


@contextmanager
def start_pmxcfs(engines: Mapping[str, Engine], program: Path) -> Iterator[Program]:
    """Start the file system. An update writes a small file and renames it, as Proxmox does."""
    with ExitStack() as stack:
        labs = {name: stack.enter_context(engines[name].create_lab(NODES)) for name in engines}
        for lab in labs.values():
            Cluster(lab, pmxcfs(program, None), lab.nodes, DEFAULT_SCHEDULING).form()
        yield Program(labs, _replace_file, updates=10 * NODES)


def _replace_file(host: Namespace) -> float:
    draft = host.path(f"/etc/pve/guest.conf.tmp{host.pid}")
    text = str(next(_values)).ljust(_VM_CONFIGURATION_BYTES)
    start = time.monotonic()
    draft.write_text(text)
    draft.rename(draft.with_suffix(""))
    return (time.monotonic() - start) * 1e6
