"""corosync-vqsim: who would be quorate after which split.

Corosync:    vqsim/; man page corosync-vqsim(8).
Must not:    imports the simulator: it is reached by exec.
"""

import os
import sys
from collections.abc import Sequence
from typing import Final

from unisono._cli.corosync.options import tool_parser
from unisono._runtime.cli_arguments import CommandParser

CONFIGURATION: Final = "/etc/corosync/corosync.conf"
MODULE: Final = "unisono.testing._simulator.quorum_commands"


def parser() -> CommandParser:
    """The arguments."""
    parser = tool_parser(
        "corosync-vqsim",
        "Simulate a cluster with the votes and quorum options of a configuration file, and obey "
        "the commands of corosync-vqsim(8) from standard input: up, down, split, move, join, "
        "autofence, show. Differences: the nodes form real rings, so that messages and departures "
        "count as in a real cluster; time passes only by `wait SECONDS`; nodes have to be in the "
        "nodelist; there are no quorum devices.",
        {0: "all commands were carried out", 1: "the file is invalid, or a command was refused"},
    )
    add = parser.add_argument
    add("-c", dest="config", metavar="FILE", default=CONFIGURATION, help="configuration file")
    add("-o", dest="output", metavar="OUT", default="", help="write the results to OUT")
    add("-n", dest="no_sync", action="store_true", help="ignored, for compatibility")
    add("--json", action="store_true", help="print a line of JSON after each command")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Become the simulator."""
    given = parser().parse_args(arguments)
    form = "json" if given.json else "text"
    os.execv(sys.executable, [sys.executable, "-m", MODULE, given.config, given.output, form])
