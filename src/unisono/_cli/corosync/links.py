"""`unisono link-tools`: tools of Corosync and fence_virt's agents under their own names, as links.

Invariants:  nothing is replaced but a link to a program that such a link leads to.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._cli.corosync.options import fail, tool_parser
from unisono._cli.main import TOOLS, find_program
from unisono._runtime.cli_arguments import CommandParser

AGENTS: Final = ("fence_virt", "fence_xvm")
PROGRAMS: Final = dict.fromkeys(TOOLS, "unisono") | dict.fromkeys(AGENTS, "unisono-fence-virt")
"""What each name leads to."""
_HINT: Final = "go on with that program, or remove it first"


def parser() -> CommandParser:
    """The arguments."""
    parser = tool_parser(
        "link-tools",
        f"Make links in DIR that behave like Corosync's programs: {', '.join(TOOLS)}; and like "
        f"the fencing agents {' and '.join(AGENTS)}. Put DIR on the search path of programs that "
        "call these tools. The original tools work with unisonod as well.",
        {0: "all links are there", 1: "a file with one of the names is in the way, or no access"},
    )
    parser.add_argument("directory", type=Path, metavar="DIR", help="an existing directory")
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help="which tools (default: all of them)"
    )
    return parser


def link(path: Path, program: Path) -> str:
    """Make one link; what was done. UsageError when something else has its name."""
    if path.is_symlink():
        target = path.readlink()
        if target == program:
            return "is there"
        if target.name not in PROGRAMS.values():
            raise UsageError(f"{path} is a link to {target}: not replaced; {_HINT}")
        draft = path.with_name(f".{path.name}.{os.getpid()}")
        draft.symlink_to(program)
        draft.replace(path)
        return f"replaced: it led to {target}"
    if path.exists():
        raise UsageError(f"{path} exists and is no link of ours: not replaced; {_HINT}")
    path.symlink_to(program)
    return "made"


def run(arguments: Sequence[str]) -> int:
    """Make the links."""
    given = parser().parse_args(arguments)
    if not given.directory.is_dir():
        return fail(f"unisono link-tools: {given.directory} is not a directory")
    if unknown := [name for name in given.names if name not in PROGRAMS]:
        return fail(f"unisono link-tools: {unknown[0]} is none of {', '.join(PROGRAMS)}")
    status = 0
    for name, wanted in PROGRAMS.items():
        if given.names and name not in given.names:
            continue
        program = find_program(wanted)
        if program is None:
            status = fail(f"unisono link-tools: {wanted} is not installed")
            continue
        try:
            print(f"{given.directory / name}: {link(given.directory / name, Path(program))}")
        except UnisonoError as error:
            status = fail(f"unisono link-tools: {error}")
    return status
