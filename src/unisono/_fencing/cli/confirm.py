"""`unisono fence confirm` and `retire`: let an administrator vouch for a lost host.

Unless `--yes` is given, the commands explain the consequences and prompt first.
"""

import sys
from pathlib import Path
from typing import Any, Final

from unisono._client.control import ControlError, NotRunning, send_request
from unisono._client.discovery import fenced_control_path
from unisono._fencing.limits import FENCING_CONTROL_SECONDS_MAX
from unisono._linux.qb.endpoint import Endpoint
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


def send_command(directory: Path | None, command: str, **arguments: object) -> dict[str, Any]:
    """Send a command to the daemon and return its response; raise ControlError on failure."""
    endpoint = Endpoint("unisono-fenced", fenced_control_path(directory))
    try:
        return send_request(endpoint, FENCING_CONTROL_SECONDS_MAX + 1, command=command, **arguments)
    except NotRunning as error:
        raise NotRunning(f"{error}: it must be running here in cluster mode") from None
