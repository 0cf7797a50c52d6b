"""Entry point of `unisono dev demo`."""

import shutil
import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import Final

from unisono._base.text import format_command
from unisono._os.command import CommandParser
from unisono.cli.demo.scenario import Scenario, play

SCENARIOS: Final = {
    "engine": "keep three replicas equal with ordered messages, while a node is killed",
    "store": "serve a Dict, jobs and a lock, while the primary is killed",
    "fence": "power off a hung VM, and refuse to vouch for one that is out of reach",
    "ais": "keep a checkpoint through a node failure and a crash of the whole cluster",
    "sam": "restart a program that crashes or hangs, and stop it when quorum is in doubt",
    "blackbox": "crash a daemon and print its last records",
}
"""The demos. Each is a module of this package that defines `run(scenario)`."""
PARTS: Final = {
    "engine": "Part 1: the cluster engine delivers messages to all nodes in one order",
    "store": "Part 2: the replicated store loses nothing when a server dies",
}
"""The demos that run if none is named, and their headings."""
NEXT_STEPS: Final = """\
  Python developers: run `unisono member`, see docs/tutorial/web-service.md
  Administrators:    run `unisono dev run`, see docs/tutorial/three-machines.md"""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "dev demo",
        "Run real components on this host, make one of them fail and check the outcome. No demo "
        "needs root. Without NAME, the demos `engine` and `store` run in turn.",
        {
            0: "all checks passed",
            1: "a check failed, or a process failed unexpectedly",
        },
    )
    parser.add_argument(
        "name",
        nargs="?",
        choices=SCENARIOS,
        metavar="NAME",
        help="; ".join(f"{name}: {summary}" for name, summary in SCENARIOS.items()),
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the demo and return the exit status."""
    options = parser().parse_args(arguments)

    def script(scenario: Scenario) -> None:
        for name in [options.name] if options.name else PARTS:
            if not options.name:
                scenario.part(PARTS[name])
            import_module(f"unisono.cli.demo.{name}").run(scenario)

    status = play(options.name, script, as_json=options.json)
    if status == 0 and not options.name and not options.json:
        print(f"\nNext steps{_advise_activation()}:\n{NEXT_STEPS}")
    return status


def _advise_activation() -> str:
    """Return how to put `unisono` on the PATH, where `make demo` does not leave it."""
    script = Path(sys.prefix, "bin", "activate")
    if shutil.which("unisono") or not script.exists():
        return ""
    if script.is_relative_to(Path.cwd()):
        script = script.relative_to(Path.cwd())
    return f", after `{format_command('.', script)}`"
