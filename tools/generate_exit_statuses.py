"""Generate docs/reference/exit-statuses.md from the tables that the commands print with --help.

Usage: python -m tools.generate_exit_statuses [--check]
"""

import re
import sys
from collections.abc import Iterator
from typing import Final

from tools.generate_manuals import fence_agent, programs
from tools.pages import REFERENCE, finish
from unisono._os.command import EXIT_FAILED, EXIT_INTERRUPTED, EXIT_PIPE_CLOSED, EXIT_USAGE
from unisono.cli.main import COMMANDS, TOOLS

HEAD: Final = f"""\
<!-- Written by tools/generate_exit_statuses.py from the commands' parsers; do not edit. -->
# Exit statuses

Each command also lists its statuses in `--help` and in its man page. Its own rows take precedence
over the first four.

| Command | Status | Meaning |
|---|--:|---|
| Any `unisono` command | {EXIT_FAILED} | a file or the output cannot be read or written |
| | {EXIT_USAGE} | the command line cannot be parsed |
| | {EXIT_INTERRUPTED} | stopped by Ctrl-C |
| | {EXIT_PIPE_CLOSED} | the reader of the output has closed the pipe |
"""
TAIL: Final = """
## Over TLS

A command has the same status over TLS as on the member's Unix socket, given the same permissions.
Without a majority, however, a member cannot know whether credentials have been revoked, so over TLS
it reveals only why it cannot commit:

* `status`, `doctor`, `view`, `metrics`, `admin status` and `admin members` report the outage, but
  no figures or lists.
* `admin backup --offline`, `auth keyring show` and `blackbox` cannot get their data, and fail with
  status 1. Run them on the member's host.
"""
OPTION: Final = re.compile(r"--[a-z-]+")
AGENTS: Final = (
    "As for `unisono-fence-virt`, which [replaces them]"
    "(../how-to/replace-fence-virtd.md#differences-from-fence_virt)"
)
REPLACEMENTS: Final = "[As for Corosync's program](compatibility.md#corosyncs-tools)"


def list_rows() -> Iterator[str]:
    """Yield a row for each status, except those that all commands have."""
    for program in (*programs(), fence_agent()):
        command = COMMANDS.get(program.name.removeprefix("unisono "))
        if command and command.module in {None, *TOOLS.values()}:
            continue
        label = f"`{program.name}` "
        for status, text in program.statuses.items():
            if (status, text) != (EXIT_USAGE, "invalid arguments"):
                meaning = OPTION.sub(r"`\g<0>`", text)
                yield f"| {label}| {status} | {meaning} |"
                label = ""
    yield f"| `fence_xvm`, `fence_virt` | | {AGENTS} |"
    for name, module in TOOLS.items():
        aliases = [f"unisono {x}" for x, command in COMMANDS.items() if command.module == module]
        yield f"| {', '.join(f'`{each}`' for each in (name, *aliases))} | | {REPLACEMENTS} |"


def main() -> int:
    return finish({REFERENCE / "exit-statuses.md": HEAD + "\n".join(list_rows()) + "\n" + TAIL})


if __name__ == "__main__":
    sys.exit(main())
