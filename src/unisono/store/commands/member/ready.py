"""`unisono admin ready`: check that a member can commit, for a health check or a script."""

import json
from collections.abc import Sequence

from unisono._os.command import EXIT_FAILED, EXIT_USAGE, CommandParser
from unisono.store.commands.client_command import Call, add_connection, run_client


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "admin ready",
        "Wait until a member commits an operation, which proves that it is in contact with a "
        "majority and that writes succeed. To check one particular member, give only its address.",
        {
            0: "the member is ready; with --live, it has answered",
            EXIT_FAILED: "it has not, for the reason on stderr",
        },
    )
    parser.add_argument(
        "--live",
        action="store_true",
        help="only check that the member answers, with or without a majority",
    )
    add_connection(parser, timeout=3.0)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Check the member, and return the exit status."""
    options = parser().parse_args(arguments)

    async def check(call: Call) -> int:
        if not options.live:
            await call.client.lease.renew()  # opening a session takes a commit
        state = "live" if options.live else "ready"
        print(json.dumps({"state": state}) if options.json else state)
        return 0

    status = run_client("admin ready", options, check)
    return status if status in (0, EXIT_USAGE) else EXIT_FAILED  # Docker defines only 0 and 1
