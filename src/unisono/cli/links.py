"""`unisono corosync link-tools`: link the names of Corosync's tools and fence_virt's agents.

An existing file is replaced only if it is a symlink to a Unisono program.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._os.command import CommandParser, find_program
from unisono.cli.main import TOOLS
from unisono.engine.commands.options import fail, tool_parser

AGENTS: Final = ("fence_virt", "fence_xvm")
PROGRAMS: Final = dict.fromkeys(TOOLS, "unisono") | dict.fromkeys(AGENTS, "unisono-fence-virt")
"""The program that each symlink points to, by link name."""
_HINT: Final = "remove it first, or keep using that program"


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync link-tools",
        f"Create symlinks in DIR that act as the Corosync programs {', '.join(TOOLS)}, and as the "
        f"fencing agents {' and '.join(AGENTS)}. Add DIR to the PATH of the programs that call "
        "them. The original tools also work with unisonod.",
        {0: "all links exist", 1: "another file has one of the names, or permission was denied"},
    )
    parser.add_argument("directory", type=Path, metavar="DIR", help="an existing directory")
    parser.add_argument("names", nargs="*", metavar="NAME", help="links to create (default: all)")
    return parser


def link(path: Path, program: Path) -> str:
    """Point the symlink `path` at `program`, and return a description of the outcome.

    Raises:
        UsageError: If `path` exists and is not a symlink to a Unisono program.
    """
    if path.is_symlink():
        target = path.readlink()
        if target == program:
            return "already exists"
        if target.name not in PROGRAMS.values():
            raise UsageError(f"{path} is a link to {target}: not replaced; {_HINT}")
        temporary = path.with_name(f".{path.name}.{os.getpid()}")
        temporary.symlink_to(program)
        temporary.replace(path)
        return f"replaced (pointed to {target})"
    if path.exists():
        raise UsageError(f"{path} exists and is not a symlink: not replaced; {_HINT}")
    path.symlink_to(program)
    return "created"


def run(arguments: Sequence[str]) -> int:
    """Create the links and return the exit status."""
    options = parser().parse_args(arguments)
    if not options.directory.is_dir():
        return fail(f"unisono corosync link-tools: {options.directory} is not a directory")
    if unknown := [name for name in options.names if name not in PROGRAMS]:
        return fail(
            f"unisono corosync link-tools: unknown tool {unknown[0]!r}: expected one of "
            f"{', '.join(PROGRAMS)}"
        )
    status = 0
    for name, program_name in PROGRAMS.items():
        if options.names and name not in options.names:
            continue
        program = find_program(program_name)
        if program is None:
            status = fail(f"unisono corosync link-tools: {program_name} is not installed")
            continue
        try:
            print(f"{options.directory / name}: {link(options.directory / name, Path(program))}")
        except UnisonoError as error:
            status = fail(f"unisono corosync link-tools: {error}")
    return status
