"""The fencing daemon and its agent, beside fence_virt."""

import sys
import time
from contextlib import ExitStack
from typing import Any

from bench.breadth.lab import BIN, Lab, row

STARTS = 3
"""The number of VMs that are started in one step."""
MONITOR = "the agent's health check"


@row(100, 1000)
def fencing(lab: Lab, n: int) -> None:
    """One host with `n` VMs of libvirt's test driver."""
    from bench.breadth.fenced import describe_domain
    from tests.interop.fencing.fencing_host import OURS, THEIRS, FencingHost

    domains = "".join(map(describe_domain, range(n)))
    (lab.dir / "node.xml").write_text(f"<node>{domains}</node>")
    configuration = (
        'fence_virtd { listener = "multicast"; backend = "libvirt"; }\n'
        'listeners { multicast { key_file = "{key}"; interface = "eth0"; } }\n'
        f'backends {{ libvirt {{ uri = "test://{lab.dir}/node.xml"; }} }}\n'
    )
    for system, daemon, agent in (
        ("unisono", OURS, str(BIN / "unisono-fence-virt")),
        ("fence_virt", THEIRS, "fence_xvm"),
    ):
        if system != "unisono" and system not in lab.peers:
            continue
        (folder := lab.dir / system).mkdir()
        with ExitStack() as stack:
            host = FencingHost(folder, configuration, daemon)
            with lab.timed("start of the daemon", 1, system):
                lab.pids[system] = [stack.enter_context(host).process.pid]

            def ask(action, name):
                done = host.agent(
                    agent, "-a", "225.0.0.12", "-k", "{key}", "-o", action, "-H", name
                )
                assert done.returncode == 0, done

            ask("status", "vm0")
            for step, action in ("status", "status"), ("list", "list"), (MONITOR, "monitor"):
                with lab.timed(step, 5, system):
                    for i in range(5):
                        ask(action, f"vm{n - 1 - i}")
            if system == "unisono":  # fence_virtd uses no time at all, which gives no ratio
                with lab.timed("idle, per second", 10):  # the daemon reports once in that time
                    time.sleep(10)
            host.stop()  # a daemon's connections share only the default node, with one VM
            host.configure(configuration.replace(f"{lab.dir}/node.xml", "/default"))
            host.start()
            lab.pids[system] = [host.process.pid]
            for action in "status", "off", "on", "off", "on", "reboot":  # the first ones warm up
                with lab.timed(f"{action}, with one VM", 1, system):
                    ask(action, "test")


@row(100, 1000)
def fencing_cluster(lab: Lab, n: int) -> None:
    """Three hosts in cluster mode, with `n` VMs of libvirt's test driver between them."""
    from tests.interop.fencing.fencing_cluster import OFF, FencingCluster
    from tests.rigs.namespaces.ring import LONG_TIMEOUTS, RingLab

    class Hosts(FencingCluster):
        def start_daemon(self, host: int) -> None:
            space = self.network.host(host)
            file = space.path("/run/fence_virt.conf")
            text = file.read_text().replace('backend = "qmp"', 'backend = "libvirt"')
            text = text.replace('qmp { path = "/run/machines"', 'libvirt { uri = "test:///default"')
            file.write_text(text.replace("cluster {", 'cluster { hook = "no";'))
            argv = [sys.executable, "-m", "bench.breadth.fenced", lab.dir / "pauses"]
            argv += [n * (host - 1) // 3, n * host // 3, "-F", "-f", "/run/fence_virt.conf"]
            self.daemons[host] = space.start(*argv, "--instance", "/run/fenced", log=self.log(host))

    def make_ring(kinds: str, **options: Any) -> RingLab:
        return lab.enter_context(RingLab(kinds, totem=LONG_TIMEOUTS, **options))

    hosts = Hosts(make_ring, "uuu")
    with lab.timed("start, per VM", n):
        lab.enter_context(hosts)
        daemons = *hosts.daemons.values(), *hosts.lab.daemons.values()
        lab.pids["unisono"] = [each.pid for each in daemons]
        assert hosts.ask("status", "vm0") == 0
        time.sleep(2)  # each host acquires its VMs
    for step, action, expected in (
        ("status", "status", 0),
        ("off", "off", 0),
        ("status of a VM that is off", "status", OFF),
        ("on", "on", 0),
        ("reboot", "reboot", 0),
        ("list", "list", 0),
        (MONITOR, "monitor", 0),
    ):
        with lab.timed(step, 3):
            for host in range(3):
                assert hosts.ask(action, f"vm{n * host // 3}") == expected, action
    with lab.timed("unisono status"):
        hosts.lab.run(1, str(BIN / "unisono"), "status", "--seconds=0", "--instance=/run/fenced")
    with lab.timed("idle, per second", 4):
        time.sleep(4)


@row(10, 100)
def vm_start(lab: Lab, n: int) -> None:
    """A real libvirtd with `n` defined VMs starts some, with the hook and then without it."""
    from bench.fencing.many_vms import define
    from tests.interop.fencing.chaos.layouts import Layout, Mode
    from tests.interop.fencing.chaos.site import Site
    from tests.interop.fencing.libvirt_host import URI

    site = Site(Layout("one", Mode.HOOK, 1), BIN, lab.dir, lab)
    site.boot()
    host, names = site.hosts[1], [f"idle{number}" for number in range(1, min(n, STARTS) + 1)]
    define(host, lab.dir, range(1, n + 1))

    def run_for_each(command: str) -> None:
        host.check("virsh", "-c", URI, "; ".join(command.format(name) for name in names))

    for system in "unisono", "libvirt":
        lab.pids[system] = [host.pid]
        for _ in range(2):  # the first round warms up
            with lab.timed("virsh start", len(names), system):
                run_for_each("start {} --paused")
            run_for_each("destroy {}")
        host.check(str(BIN / "unisono"), "fence", "hook", "remove")
