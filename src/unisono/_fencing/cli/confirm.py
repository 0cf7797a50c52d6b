"""`unisono fence confirm` and `retire`: let an administrator vouch for a lost host.

Unless `--yes` is given, the commands explain the consequences and prompt first.
"""

import sys
from pathlib import Path
from typing import Final

from unisono._fencing.cli.control import ControlError, send_command
from unisono._runtime.printable import printable

QUESTIONS: Final = {
    "confirm": "Have you verified that {} is powered off?",
    "retire": "Have you made sure that {} is powered off and will stay off?",
}


def vouch(command: str, host: str, directory: Path | None, *, is_sure: bool) -> str:
    """Confirm or retire `host`, prompting unless `is_sure`, and return the daemon's message.

    Raises:
        ControlError: If the user declines, or the daemon is unreachable or refuses.
    """
    if not is_sure:
        print(printable(send_command(directory, command, host=host)["text"]), file=sys.stderr)
        if not sys.stdin.isatty():
            raise ControlError(
                "not confirmed: standard input is not a terminal; use --yes to confirm "
                "without a prompt"
            )
        question = QUESTIONS[command].format(host)
        print(f"{question} Type yes to confirm: ", end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip() != "yes":
            raise ControlError('not confirmed: the answer was not "yes"')
    return str(send_command(directory, command, host=host, is_sure=True)["text"])
