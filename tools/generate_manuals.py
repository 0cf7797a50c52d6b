"""Generate the man pages and shell completion from the argument parsers and the config schemas.

Usage: python -m tools.generate_manuals [--check]
"""

import argparse
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Final

import shtab

from tools.generate_configuration import reload_label
from tools.pages import ROOT, finish
from unisono._base.config.directive import SectionSchema, Status
from unisono._os.command import CommandParser
from unisono.ais.daemon import main as aisd
from unisono.ais.services.configuration import SECTIONS as AIS_SECTIONS
from unisono.cli.main import COMMANDS, PURPOSE, TOOLS, list_commands
from unisono.engine.config.schema import SECTIONS
from unisono.engine.daemon import main as daemon
from unisono.fencing.agent.manual import ABOUT as ABOUT_AGENT
from unisono.fencing.agent.manual import PARAMETERS, REBOOT_NOTE, STATUSES, default_of
from unisono.fencing.agent.options import ALL_KEYS, FLAGS, SWITCHES
from unisono.fencing.core.schema import SECTIONS as FENCING_SECTIONS
from unisono.fencing.daemon import main as fenced

TARGET = ROOT / "packaging"
INSTANCE: Final = (
    "UNISONO_INSTANCE",
    "Instance directory of the daemon to connect to, if --instance is not given.",
)
FILES: Final = {
    "unisonod": {
        "/etc/corosync/corosync.conf": "Configuration, in the format of corosync.conf(5).",
        "/etc/corosync/authkey": "Cluster key, created by unisono-auth-keygen(1).",
        "/etc/corosync/uidgid.d/": "Users and groups that are allowed to connect.",
        "/var/lib/corosync/": "Persistent state and blackbox dumps.",
    },
    "unisono-fenced": {
        "/etc/fence_virt.conf": "Configuration, in the format of fence_virt.conf(5).",
        "/etc/cluster/fence_xvm.key": "Key shared between this host and its virtual machines.",
        "/var/lib/unisono-fenced/": "Record of served requests, for replay protection.",
        "/etc/fence_virt.d/NAME.conf": "Configuration of unisono-fenced@NAME.service.",
        "/var/lib/unisono-fenced-NAME/": "State and sockets of a further daemon.",
    },
    "unisono-aisd": {
        "/etc/unisono-aisd.conf": "Configuration.",
        "/etc/unisono-aisd.key": "Key shared by the daemons on all nodes.",
        "/run/unisono-aisd/": "Client sockets.",
    },
}
"""The FILES section of each daemon's page."""

COMPLETION_FILES: Final = {"bash": "{}", "fish": "{}.fish", "zsh": "_{}"}
"""The file name under which each shell looks for the completion script of a program."""
PATH_COMPLETION: Final = {
    "DIR": shtab.DIRECTORY,
    "FILE": shtab.FILE,
    "OUT": shtab.FILE,
    "PATH": shtab.FILE,
}

CONFIGURATION: Final = """\
The file uses the same syntax as Corosync. A section contains keys and nested sections:
.PP
.nf
totem {
    version: 2
    cluster_name: shop
}
.fi
.PP
.B unisonod \\-t
validates the file. Each heading below gives the full path of a section."""
FENCED_CONFIGURATION: Final = """\
The file uses the same syntax as fence_virtd:
.PP
.nf
fence_virtd {
    listener = "multicast, tcp";
    backend = "libvirt";
}
listeners {
    multicast { interface = "virbr0"; }
    tcp { address = "192.168.122.1"; }
}
backends {
    libvirt { uri = "qemu:///system"; }
}
.fi
.PP
Values are enclosed in double quotes, and # starts a comment. Names are case\\-insensitive. If
several sections have the same name, the last one is used. The logging section takes the keys
described in unisonod.conf(5).
.B unisono\\-fenced \\-t
validates the file, and SIGHUP reloads it atomically. Each heading below gives the full path of a
section."""
AIS_CONFIGURATION: Final = """\
The file uses the same syntax as corosync.conf(5):
.PP
.nf
ais {
    version: 1
    admit: gid=shop
}
.fi
.PP
A rule selects clients with uid=USER, gid=GROUP, node=ID, realm=N and label=TEXT, all of which must
match, or with one of the keywords owner, same and everybody. A leading "not" turns the rule into an
exclusion. For nodes whose node section identifies users by name, use user=NAME and group=NAME. The
permissions are open, read, write, send, receive, lock, status, manage, see_pid and all. The logging
section takes the keys described in unisonod.conf(5); the audit log is the subsystem AUDIT.
.B unisono\\-aisd \\-t
validates the file, and SIGHUP reloads it atomically."""
AGENT_NAMES: Final = """
When invoked as fence_xvm or fence_virt, the agent accepts only the options of that program. Use
unisono-corosync-link-tools(1) to create links with these names. If there are no arguments,
options are read from standard input, one KEY=VALUE pair per line."""
SEE_ALSO: Final = ".SH SEE ALSO\n.BR unisono (1),\n.BR unisonod (8),\n.BR unisonod.conf (5)\n"
SEE_FENCING: Final = (
    ".SH SEE ALSO\n.BR unisono\\-fenced (8),\n.BR unisono\\-fenced.conf (5),\n"
    ".BR unisono\\-fence (1),\n.BR unisono\\-fence\\-virt (8)\n"
)
SEE_AIS: Final = (
    ".SH SEE ALSO\n.BR unisono\\-aisd (8),\n.BR unisono\\-aisd.conf (5),\n.BR unisonod (8)\n"
)


@dataclass(frozen=True)
class Program:
    """A program or subcommand that has its own man page."""

    name: str
    """The name as typed in a shell, such as `unisono status`."""
    summary: str
    parser: argparse.ArgumentParser
    statuses: Mapping[int, str]
    section: int = 1

    @property
    def page(self) -> str:
        """The name of the man page, without its section."""
        return self.name.replace(" ", "-")

    @property
    def actions(self) -> list[argparse.Action]:
        """The arguments, in the order in which `--help` lists them."""
        return arguments(self.parser)


def arguments(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the arguments of a parser, except `--help`."""
    return [x for x in parser._actions if x.dest != "help" and x.help != argparse.SUPPRESS]


def group_parser(name: str) -> CommandParser:
    """Describe a command that only groups others."""
    parser = CommandParser(name, "Each command has its own page.", {2: "unknown command"})
    subparsers = parser.add_subparsers(metavar="COMMAND", parser_class=argparse.ArgumentParser)
    for word, summary in list_commands(name).items():
        subparsers.add_parser(word, help=summary)
    return parser


def programs() -> Iterator[Program]:
    """Yield the subcommands of `unisono`, followed by the daemons."""
    for name, command in COMMANDS.items():
        own = import_module(command.module).parser() if command.module else group_parser(name)
        assert isinstance(own, CommandParser)
        yield Program(f"unisono {name}", command.summary, own, own.statuses)
    yield Program("unisonod", "cluster daemon", daemon.build_parser(), daemon.EXIT_STATUSES, 8)
    parser, statuses = fenced.build_parser(), fenced.EXIT_STATUSES
    yield Program("unisono-fenced", "fencing daemon for virtual machine hosts", parser, statuses, 8)
    parser, statuses = aisd.build_parser(), aisd.EXIT_STATUSES
    yield Program("unisono-aisd", "daemon for the SA Forum AIS services", parser, statuses, 8)


class _Option(argparse.Action):
    """A placeholder action for a parser that is used only to generate documentation."""

    def __call__(self, *_: object) -> None:
        raise NotImplementedError


def fence_agent() -> Program:
    """Describe the fencing agent, which avoids argparse to keep its start-up time low."""
    parser = argparse.ArgumentParser(description=f"{ABOUT_AGENT} {REBOOT_NOTE}\n{AGENT_NAMES}")
    letters = {key: f"-{letter}" for letter, key in FLAGS.items()}
    for key in ALL_KEYS:
        default = f" (default: {default_of(key)})" if default_of(key) else ""
        names = [letters[key]] if key in letters else []
        help_text = PARAMETERS[key][2] + default
        value_spec = {"nargs": 0} if key in SWITCHES and key != "vsock" else {"metavar": "VALUE"}
        parser.add_argument(*names, f"--{key}", help=help_text, action=_Option, **value_spec)
    summary = "fencing agent for virtual machines"
    return Program("unisono-fence-virt", summary, parser, STATUSES, 8)


def subcommands(program: Program) -> dict[str, tuple[str, list[argparse.Action]]]:
    """Return the summary and arguments of each nested subcommand, by name."""
    for action in program.actions:
        if isinstance(action, argparse._SubParsersAction):
            summaries = {choice.dest: choice.help or "" for choice in action._choices_actions}
            return {
                name: (summaries[name], arguments(parser))
                for name, parser in action.choices.items()
            }
    return {}


# -- manual pages ----------------------------------------------------------------------------------


def escape(text: str) -> str:
    """Escape plain text for roff."""
    text = text.replace("\\", "\\e").replace("-", "\\-").replace("`", "").replace("%%", "%")
    return "\n".join("\\&" + line if line[:1] in (".", "'") else line for line in text.split("\n"))


def metavar_of(action: argparse.Action) -> str:
    """Return the placeholder for an argument's value, or an empty string for a flag."""
    if action.nargs == 0:
        return ""
    if isinstance(action.metavar, str):
        return action.metavar
    if action.choices is not None:
        return "|".join(map(str, action.choices))
    return action.dest.upper()


def is_command_to_run(action: argparse.Action) -> bool:
    """Return True for the argument that takes a program and its arguments, after `--`."""
    return action.metavar == "COMMAND" and action.nargs == "*"


def synopsis(name: str, actions: Sequence[argparse.Action]) -> str:
    """Format the synopsis of a command."""
    words = [f".B {escape(name)}"]
    for action in sorted(actions, key=is_command_to_run):
        value = f"\\fI{escape(metavar_of(action))}\\fR"
        if action.option_strings:
            flag = f"\\fB{escape(action.option_strings[-1])}\\fR"
            words.append(f"[{flag}{' ' + value if metavar_of(action) else ''}]")
        else:
            if is_command_to_run(action):
                words.append(f"\\fB\\-\\-\\fR {value} [\\fIARGUMENT\\fR ...]")
                continue
            dots = " ..." if action.nargs == "*" else ""
            words.append(f"[{value}{dots}]" if action.nargs in ("?", "*") else value)
    return "\n".join(words)


def options(actions: Sequence[argparse.Action]) -> Iterator[str]:
    """Yield a tagged paragraph for each argument."""
    for action in actions:
        if isinstance(action, argparse._SubParsersAction):
            continue
        value = f" \\fI{escape(metavar_of(action))}\\fR" if metavar_of(action) else ""
        flags = ", ".join(f"\\fB{escape(flag)}\\fR{value}" for flag in action.option_strings)
        yield f".TP\n{flags or value.strip()}\n{escape(action.help or '')}"


def table(rows: Mapping[str, str]) -> str:
    """Format names and their descriptions as tagged paragraphs."""
    return "\n".join(f".TP\n.B {escape(name)}\n{escape(text)}" for name, text in rows.items())


def manual(program: Program) -> str:
    """Return the man page of a program."""
    parts = [
        '.\\" Written by tools/generate_manuals.py from the parser; do not edit.',
        f'.TH {program.page.upper()} {program.section} "" "Unisono" "Unisono manual"',
        f".SH NAME\n{escape(program.page)} \\- {escape(program.summary)}",
        f".SH SYNOPSIS\n{synopsis(program.name, program.actions)}",
        f".SH DESCRIPTION\n{escape(program.parser.description or '')}",
    ]
    if any(not isinstance(action, argparse._SubParsersAction) for action in program.actions):
        parts += [".SH OPTIONS", *options(program.actions)]
    for verb, (summary, actions) in subcommands(program).items():
        usage = synopsis(f"{program.name} {verb}", actions)
        if verb in list_commands(program.name.removeprefix("unisono ")):
            usage = escape(f"See {program.page}-{verb}(1).")
        parts += [f".SS {verb}: {escape(summary)}", usage, *options(actions)]
    if program.name == "unisono corosync link-tools":
        tools = {name: import_module(module).parser() for name, module in TOOLS.items()}
        descriptions = {name: " ".join(tool.description.split()) for name, tool in tools.items()}
        parts.append(f".SH TOOLS\n{table(descriptions)}")
    statuses = {str(status): text for status, text in program.statuses.items()}
    parts.append(f".SH EXIT STATUS\n{table(statuses)}")
    if program.name in FILES:
        parts.append(f".SH FILES\n{table(FILES[program.name])}")
    elif any("--instance" in action.option_strings for action in program.actions):
        parts.append(f".SH ENVIRONMENT\n{table(dict([INSTANCE]))}")
    return "\n".join([*parts, SEE_ALSO])


def overview(all_programs: Sequence[Program]) -> str:
    """Return unisono(1), which lists all commands."""
    commands = {program.page + f"({program.section})": program.summary for program in all_programs}
    return "\n".join(
        [
            '.\\" Written by tools/generate_manuals.py from the table of commands; do not edit.',
            '.TH UNISONO 1 "" "Unisono" "Unisono manual"',
            ".SH NAME\nunisono \\- try out, operate and test a cluster",
            ".SH SYNOPSIS\n.B unisono\n\\fICOMMAND\\fR [\\fIARGUMENT\\fR ...]",
            f".SH DESCRIPTION\n{escape(PURPOSE)}",
            f".SH COMMANDS\n{table(commands)}",
            f".SH ENVIRONMENT\n{table(dict([INSTANCE]))}",
            SEE_ALSO,
        ]
    )


def configuration(
    name: str, file: str, description: str, sections: Mapping[str, SectionSchema], see_also: str
) -> str:
    """Return the section 5 page of a daemon, which lists all keys except obsolete ones."""
    page, daemon_name = escape(f"{name}.conf"), escape(name)
    parts = [
        '.\\" Written by tools/generate_manuals.py from the schema; do not edit.',
        f'.TH {page.upper()} 5 "" "Unisono" "Unisono manual"',
        f".SH NAME\n{page} \\- configuration file of {daemon_name} ({file})",
        f".SH DESCRIPTION\n{description}",
    ]
    for section in sections.values():
        keys = [key for key in section.keys.values() if key.status is not Status.OBSOLETE]
        if keys or not section.keys:
            parts.append(f".SH {section.path}\n{escape(section.description)}")
        for key in keys:
            details = [f"Allowed: {key.allowed}."]
            if key.default_text:
                details.append(f"Default: {key.default_text}.")
            if label := reload_label(key):
                details.append(f"Reload: {label}.")
            if key.status is not Status.SUPPORTED:
                details.append(f"Status: {key.status.value}.")
            text = escape(f"{key.description}\n{' '.join(details)}")
            parts.append(f".TP\n.B {escape(key.name)}\n{text}")
    return "\n".join([*parts, see_also])


# -- completion ------------------------------------------------------------------------------------


def add_path_completion(parser: argparse.ArgumentParser) -> None:
    """Tell shtab which arguments are paths, judging by their metavars, in all subcommands."""
    for action in arguments(parser):
        if isinstance(action, argparse._SubParsersAction):
            for subparser in action.choices.values():
                add_path_completion(subparser)
        elif completion := PATH_COMPLETION.get(metavar_of(action)):
            vars(action)["complete"] = completion


def umbrella_parser(commands: Sequence[Program]) -> argparse.ArgumentParser:
    """Combine the commands into one parser. `unisono` has none, because it loads them lazily."""
    parser = argparse.ArgumentParser(prog="unisono")
    parser.add_argument("-V", "--version", action="version", help="print the version")
    subparsers = parser.add_subparsers(metavar="COMMAND")
    for command in commands:
        group, _, name = command.name.removeprefix("unisono ").rpartition(" ")
        if group:
            (verbs,) = arguments(subparsers.choices[group])
            assert isinstance(verbs, argparse._SubParsersAction)
            verbs.choices[name] = command.parser
        else:
            parents = [command.parser]
            subparsers.add_parser(name, help=command.summary, parents=parents, add_help=False)
    return parser


def completion_scripts(all_programs: Sequence[Program]) -> Iterator[tuple[Path, str]]:
    """Yield the path and text of the completion script for each executable and shell."""
    commands = [program for program in all_programs if program.name not in FILES]
    daemons = [program.parser for program in all_programs if program.name in FILES]
    for parser in (umbrella_parser(commands), *daemons):
        add_path_completion(parser)
        for shell, file_name in COMPLETION_FILES.items():
            path = TARGET / "completion" / shell / file_name.format(parser.prog)
            yield path, shtab.complete(parser, shell).rstrip() + "\n"


def main() -> int:
    all_programs = list(programs())
    texts = {
        TARGET / "man" / "man1" / "unisono.1": overview(all_programs),
        TARGET / "man" / "man5" / "unisonod.conf.5": configuration(
            "unisonod", "/etc/corosync/corosync.conf", CONFIGURATION, SECTIONS, SEE_ALSO
        ),
        TARGET / "man" / "man5" / "unisono-fenced.conf.5": configuration(
            "unisono-fenced",
            "/etc/fence_virt.conf",
            FENCED_CONFIGURATION,
            FENCING_SECTIONS,
            SEE_FENCING,
        ),
        TARGET / "man" / "man5" / "unisono-aisd.conf.5": configuration(
            "unisono-aisd",
            "/etc/unisono-aisd.conf",
            AIS_CONFIGURATION,
            AIS_SECTIONS,
            SEE_AIS,
        ),
    }
    for program in all_programs:
        number = program.section
        path = TARGET / "man" / f"man{number}" / f"{program.page}.{number}"
        texts[path] = manual(program)
    agent = fence_agent()
    texts[TARGET / "man" / "man8" / f"{agent.page}.8"] = manual(agent)
    texts.update(completion_scripts(all_programs))
    parts = [TARGET / "man", TARGET / "completion"]
    old = (path for part in parts for path in part.rglob("*") if path.is_file())
    return finish({**dict.fromkeys(old), **texts})


if __name__ == "__main__":
    sys.exit(main())
