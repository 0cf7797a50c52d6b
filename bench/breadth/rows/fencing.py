"""The fencing daemon and its agent, beside fence_virt."""

import time
from contextlib import ExitStack

from bench.breadth.lab import BIN, Lab, row


@row(100, 1000)
def fencing(lab: Lab, n: int) -> None:
    """One host with `n` VMs of libvirt's test driver."""
    from tests.interop.fencing.fencing_host import OURS, THEIRS, FencingHost

    domains = "".join(
        f"<domain type='test'><name>vm{i}</name><uuid>{i:08x}-1111-4111-8111-111111111111</uuid>"
        "<memory>8192</memory><os><type>hvm</type></os></domain>"
        for i in range(n)
    )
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
            for action in "status", "list", "monitor":
                with lab.timed(action, 5, system):
                    for i in range(5):
                        ask(action, f"vm{n - 1 - i}")
            with lab.timed("idle, per second", 4, system):
                time.sleep(4)
            host.stop()  # a daemon's connections share only the default node, with one VM
            host.configure(configuration.replace(f"{lab.dir}/node.xml", "/default"))
            host.start()
            lab.pids[system] = [host.process.pid]
            for action in "status", "off", "on", "off", "on", "reboot":  # the first ones warm up
                with lab.timed(f"{action}, with one VM", 1, system):
                    ask(action, "test")
