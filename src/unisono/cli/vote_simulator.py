"""`corosync-vqsim`: simulate the effect of network partitions on quorum.

The simulator is started with exec and must not be imported here. See Corosync's vqsim/ directory
and corosync-vqsim(8).
"""

import os
import sys
from collections.abc import Sequence
from typing import Final

from unisono._os.command import CommandParser
from unisono.engine.commands.options import tool_parser

CONFIGURATION: Final = "/etc/corosync/corosync.conf"
MODULE: Final = "unisono.testing.simulator.quorum_commands"


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync-vqsim",
        "Simulate a cluster with the votes and quorum options of a configuration file. The "
        "commands of corosync-vqsim(8) are read from standard input: up, down, split, move, "
        "join, autofence and show. Unlike in the original, the nodes form real rings, so "
        "messages and departures have the same effect as in a real cluster; time advances only "
        "with `wait SECONDS`; nodes must be in the nodelist; and quorum devices are not "
        "supported.",
        {
            0: "all commands were executed",
            1: "the configuration is invalid, or a command was rejected",
        },
    )
    add = parser.add_argument
    add("-c", dest="config", metavar="FILE", default=CONFIGURATION, help="configuration file")
    add("-o", dest="output", metavar="OUT", default="", help="write the results to OUT")
    add("-n", dest="no_sync", action="store_true", help="ignored, for compatibility")
    add("--json", action="store_true", help="print a line of JSON after each command")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Replace this process with the simulator."""
    options = parser().parse_args(arguments)
    output_format = "json" if options.json else "text"
    os.execv(
        sys.executable,
        [sys.executable, "-m", MODULE, options.config, options.output, output_format],
    )
