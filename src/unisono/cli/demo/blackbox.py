"""`unisono dev demo blackbox`: crash a daemon and print its last records.

The demo knows which process it crashed, how, and what happened just before, and it checks that the
dump says the same.
"""

import json
import signal
from typing import Final

from unisono.cli.demo.local_cluster import await_members, make_daemons, member_status
from unisono.cli.demo.scenario import Scenario

RECORDS_SHOWN: Final = 8
FRAMES_SHOWN: Final = 4


def run(scenario: Scenario) -> None:
    """Run the demo."""
    scenario.step("Start two nodes, which record their events in memory")
    nodes = first, second = make_daemons(scenario.directory, 2)
    scenario.start(*nodes)
    await_members(nodes)

    scenario.step("Node 2 dies (SIGKILL), and node 1 forms a new ring")
    second.kill()
    first.wait_until(lambda: (member_status(first) or {}).get("members") == [1], "form a new ring")

    pid = first.pid
    scenario.step(f"The daemon of node 1, process {pid}, crashes (SIGSEGV)")
    first.send_signal(signal.SIGSEGV)
    scenario.eventually("it leaves a dump", lambda: any(first.directory.glob("blackbox-*.dump")))

    scenario.step("Read the dump")
    command = ("unisono", "blackbox", "--instance", str(first.directory))
    lines = scenario.execute(*command).stdout.splitlines()
    crash = next((index for index, line in enumerate(lines) if "fatal_signal" in line), len(lines))
    excerpt = lines[max(0, crash - RECORDS_SHOWN) : crash + FRAMES_SHOWN]
    scenario.show("\n".join(("$ unisono blackbox", "...", *excerpt, "...")))
    result = scenario.execute(*command, "--json")
    scenario.check("the dump is intact", result.returncode == 0)
    dump = json.loads(result.stdout)
    texts = [entry["text"] for entry in dump["entries"]]
    scenario.check(
        f"it names process {pid} and SIGSEGV", (dump["pid"], dump["signal"]) == (pid, "SIGSEGV")
    )
    scenario.check(
        f"its {len(texts)} records include the loss of node 2",
        any("left: 2" in text for text in texts),
    )
