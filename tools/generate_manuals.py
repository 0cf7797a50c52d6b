"""Manual pages and shell completion, from the parsers of `--help` and the configuration's schema.

Usage: python -m tools.generate_manuals [--check]
"""

import argparse
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import Final

from tools.pages import ROOT, finish
from unisono._base.config.directive import SectionRow, Status
from unisono._base.config.schema import SECTIONS
from unisono._cli.main import COMMANDS, TOOLS
from unisono._engine.daemon import main as daemon
from unisono._fencing.agent.manual import ABOUT as ABOUT_AGENT
from unisono._fencing.agent.manual import PARAMETERS, REBOOT_NOTE, STATUSES, default_of
from unisono._fencing.agent.options import ALL_KEYS, FLAGS, SWITCHES
from unisono._fencing.core.schema import SECTIONS as FENCING_SECTIONS
from unisono._fencing.daemon import main as fenced
from unisono._runtime.cli_arguments import CommandParser
from unisono.ais._daemon import main as aisd
from unisono.ais._services.schema import SECTIONS as AIS_SECTIONS
from unisono.testing._simulator import main as simulator
from unisono.testing._simulator.fault_profiles import load_fault_profiles

TARGET = ROOT / "packaging"
INSTANCE: Final = (
    "UNISONO_INSTANCE",
    "Instance directory of the daemon to connect to, if --instance is not given.",
)
FILES: Final = {
    "unisonod": {
        "/etc/corosync/corosync.conf": "Configuration, in the format of corosync.conf(5).",
        "/etc/corosync/authkey": "Key of the cluster, made by unisono-keygen(1).",
        "/etc/corosync/uidgid.d/": "Users and groups that may connect.",
        "/var/lib/corosync/": "State, and dumps of the blackbox.",
    },
    "unisono-fenced": {
        "/etc/fence_virt.conf": "Configuration, in the format of fence_virt.conf(5).",
        "/etc/cluster/fence_xvm.key": "Key that this host shares with the machines.",
        "/var/lib/unisono-fenced/": "Which requests have been served.",
    },
    "unisono-aisd": {
        "/etc/unisono-aisd.conf": "Configuration.",
        "/etc/unisono-aisd.key": "Key that the daemons of all nodes share.",
        "/run/unisono-aisd/": "Sockets for programs.",
    },
}
"""By daemon."""

ABOUT: Final = """\
Unisono is a high\\-availability cluster engine: processes on several machines receive the same
messages and the same membership changes in the same order."""
CONFIGURATION: Final = """\
The format is that of Corosync. Sections can contain keys and other sections:
.PP
.nf
totem {
    version: 2
    cluster_name: shop
}
.fi
.PP
.B unisonod \\-t
checks a file. The sections below are named with the sections that they are in."""
FENCED_CONFIGURATION: Final = """\
The format is that of fence_virtd:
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
Values are in double quotes, # begins a comment. Names can be written in any case. Of sections with
the same name only the last one counts. The section logging has the keys of unisonod.conf(5).
.B unisono\\-fenced \\-t
checks a file; SIGHUP applies it as a whole or not at all. The sections below are named with the
sections that they are in."""
AIS_CONFIGURATION: Final = """\
The format is that of corosync.conf(5):
.PP
.nf
ais {
    version: 1
    admit: gid=shop
}
.fi
.PP
Who is meant is said with uid=USER, gid=GROUP, node=ID, realm=N and label=TEXT, of which all must be
true, or with owner, same or everybody, perhaps with not in front. Where a section node says that
names count, write user=NAME and group=NAME. Rights are open, read, write,
send, receive, lock, status, manage, see_pid, or all. The section logging has the keys of
unisonod.conf(5); the audit log is its subsystem AUDIT.
.B unisono\\-aisd \\-t
checks a file; SIGHUP applies it as a whole or not at all."""
AGENT_NAMES: Final = """
Called as fence_xvm or fence_virt it takes the options of that agent only; unisono-link-tools(1)
makes such links. Without arguments, options are read from standard input, a line KEY=VALUE for
each."""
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
    """A program or sub-command and everything that is known about it."""

    name: str
    """As it is typed: `unisono status`."""
    summary: str
    parser: argparse.ArgumentParser
    statuses: Mapping[int, str]
    section: int = 1

    @property
    def page(self) -> str:
        """Name of its manual page."""
        return self.name.replace(" ", "-")

    @property
    def actions(self) -> list[argparse.Action]:
        """Its arguments, in the order of `--help`."""
        return arguments(self.parser)


def arguments(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """What a parser takes, without `--help`."""
    return [action for action in parser._actions if action.dest != "help"]


def programs() -> Iterator[Program]:
    """Every command, then the daemon."""
    for name, command in COMMANDS.items():
        if command.program:
            parser: argparse.ArgumentParser = simulator.build_parser()
            statuses: Mapping[int, str] = simulator.EXIT_STATUSES
        else:
            made = import_module(command.module, "unisono._cli").parser()
            assert isinstance(made, CommandParser)
            parser, statuses = made, made.statuses
        yield Program(f"unisono {name}", command.summary, parser, statuses)
    yield Program("unisonod", "cluster daemon", daemon.build_parser(), daemon.EXIT_STATUSES, 8)
    parser, statuses = fenced.build_parser(), fenced.EXIT_STATUSES
    yield Program("unisono-fenced", "host daemon for fencing", parser, statuses, 8)
    parser, statuses = aisd.build_parser(), aisd.EXIT_STATUSES
    yield Program("unisono-aisd", "daemon of the AIS services", parser, statuses, 8)


class _Option(argparse.Action):
    """Of a parser that parses nothing."""

    def __call__(self, *_: object) -> None:
        raise NotImplementedError


def fence_agent() -> Program:
    """The agent, which has no parser of argparse: it would take longer than a request."""
    parser = argparse.ArgumentParser(description=f"{ABOUT_AGENT} {REBOOT_NOTE}\n{AGENT_NAMES}")
    letters = {key: f"-{letter}" for letter, key in FLAGS.items()}
    for key in ALL_KEYS:
        default = f" (default: {default_of(key)})" if default_of(key) else ""
        names = [letters[key]] if key in letters else []
        about = PARAMETERS[key][2] + default
        how = {"nargs": 0} if key in SWITCHES and key != "vsock" else {"metavar": "VALUE"}
        parser.add_argument(*names, f"--{key}", help=about, action=_Option, **how)
    summary = "fencing agent for virtual machines"
    return Program("unisono-fence-virt", summary, parser, STATUSES, 8)


def verbs(program: Program) -> dict[str, tuple[str, list[argparse.Action]]]:
    """Summary and arguments of its own sub-commands, if it has any."""
    for action in program.actions:
        if isinstance(action, argparse._SubParsersAction):
            summaries = {each.dest: each.help or "" for each in action._choices_actions}
            return {
                name: (summaries[name], arguments(parser))
                for name, parser in action.choices.items()
            }
    return {}


# -- manual pages ----------------------------------------------------------------------------------


def escape(text: str) -> str:
    """Plain text for roff."""
    text = text.replace("\\", "\\e").replace("-", "\\-").replace("`", "").replace("%%", "%")
    return "\n".join("\\&" + line if line[:1] in (".", "'") else line for line in text.split("\n"))


def value_of(action: argparse.Action) -> str:
    """The name of an argument's value, empty for a switch."""
    if action.nargs == 0:
        return ""
    if isinstance(action.metavar, str):
        return action.metavar
    if action.choices is not None:
        return "|".join(map(str, action.choices))
    return action.dest.upper()


def synopsis(name: str, actions: Sequence[argparse.Action]) -> str:
    """One line with all arguments."""
    words = [f".B {escape(name)}"]
    for action in actions:
        value = f"\\fI{escape(value_of(action))}\\fR"
        if action.option_strings:
            flag = f"\\fB{escape(action.option_strings[-1])}\\fR"
            words.append(f"[{flag}{' ' + value if value_of(action) else ''}]")
        else:
            dots = " ..." if action.nargs == "*" else ""
            words.append(f"[{value}{dots}]" if action.nargs in ("?", "*") else value)
    return "\n".join(words)


def options(actions: Sequence[argparse.Action]) -> Iterator[str]:
    """A paragraph for each argument."""
    for action in actions:
        if isinstance(action, argparse._SubParsersAction):
            continue
        value = f" \\fI{escape(value_of(action))}\\fR" if value_of(action) else ""
        flags = ", ".join(f"\\fB{escape(flag)}\\fR{value}" for flag in action.option_strings)
        yield f".TP\n{flags or value.strip()}\n{escape(action.help or '')}"


def table(rows: Mapping[str, str]) -> str:
    """Names with their meanings."""
    return "\n".join(f".TP\n.B {escape(name)}\n{escape(text)}" for name, text in rows.items())


def manual(program: Program) -> str:
    """The page of one program."""
    parts = [
        '.\\" Written by tools/generate_manuals.py from the parser; do not edit.',
        f'.TH {program.page.upper()} {program.section} "" "Unisono" "Unisono manual"',
        f".SH NAME\n{escape(program.page)} \\- {escape(program.summary)}",
        f".SH SYNOPSIS\n{synopsis(program.name, program.actions)}",
        f".SH DESCRIPTION\n{escape(program.parser.description or '')}",
    ]
    if any(not isinstance(action, argparse._SubParsersAction) for action in program.actions):
        parts += [".SH OPTIONS", *options(program.actions)]
    for verb, (summary, actions) in verbs(program).items():
        usage = synopsis(f"{program.name} {verb}", actions)
        parts += [f".SS {verb}: {escape(summary)}", usage, *options(actions)]
    if program.name == "unisono sim":
        kinds = {kind.name: kind.summary for kind in load_fault_profiles()}
        parts.append(f".SH KINDS OF FAULTS\nValues of \\-\\-profile:\n{table(kinds)}")
    if program.name == "unisono link-tools":
        modules = {name: f"unisono._cli.corosync.{module}" for name, module in TOOLS.items()}
        tools = {name: import_module(module).parser() for name, module in modules.items()}
        about = {name: " ".join(tool.description.split()) for name, tool in tools.items()}
        parts.append(f".SH TOOLS\n{table(about)}")
    statuses = {str(status): text for status, text in program.statuses.items()}
    parts.append(f".SH EXIT STATUS\n{table(statuses)}")
    if program.name in FILES:
        parts.append(f".SH FILES\n{table(FILES[program.name])}")
    elif any("--instance" in action.option_strings for action in program.actions):
        parts.append(f".SH ENVIRONMENT\n{table(dict([INSTANCE]))}")
    return "\n".join([*parts, SEE_ALSO])


def overview(everything: Sequence[Program]) -> str:
    """unisono(1): what the commands are."""
    commands = {program.page + f"({program.section})": program.summary for program in everything}
    return "\n".join(
        [
            '.\\" Written by tools/generate_manuals.py from the table of commands; do not edit.',
            '.TH UNISONO 1 "" "Unisono" "Unisono manual"',
            ".SH NAME\nunisono \\- try, operate and test a cluster",
            ".SH SYNOPSIS\n.B unisono\n\\fICOMMAND\\fR [\\fIARGUMENT\\fR ...]",
            f".SH DESCRIPTION\n{ABOUT}",
            f".SH COMMANDS\n{table(commands)}",
            f".SH ENVIRONMENT\n{table(dict([INSTANCE]))}",
            SEE_ALSO,
        ]
    )


def configuration(
    name: str, file: str, about: str, sections: Mapping[str, SectionRow], see: str
) -> str:
    """unisonod.conf(5) and its like: every key of a daemon's configuration that is not obsolete."""
    page, daemon_name = escape(f"{name}.conf"), escape(name)
    parts = [
        '.\\" Written by tools/generate_manuals.py from the schema; do not edit.',
        f'.TH {page.upper()} 5 "" "Unisono" "Unisono manual"',
        f".SH NAME\n{page} \\- configuration of {daemon_name}, {file}",
        f".SH DESCRIPTION\n{about}",
    ]
    for section in sections.values():
        keys = [key for key in section.keys.values() if key.status is not Status.OBSOLETE]
        if keys or not section.keys:
            parts.append(f".SH {section.path}\n{escape(section.meaning)}")
        for key in keys:
            facts = [f"Allowed: {key.allowed}."]
            if key.default_text:
                facts.append(f"Default: {key.default_text}.")
            if key.reload:
                facts.append("Can be changed by a reload.")
            elif key.knet_reload:
                facts.append("With transport knet, can be changed by a reload.")
            if key.status is not Status.EFFECT:
                facts.append(f"Status: {key.status.value}.")
            text = escape(f"{key.meaning}\n{' '.join(facts)}")
            parts.append(f".TP\n.B {escape(key.name)}\n{text}")
    return "\n".join([*parts, see])


# -- completion ------------------------------------------------------------------------------------


def flags(actions: Sequence[argparse.Action]) -> list[str]:
    """Long options, or short ones where there is no long one."""
    return [action.option_strings[-1] for action in actions if action.option_strings]


def kind(action: argparse.Action) -> str:
    """What completes the value of an argument: dir, file, words, or nothing that can be known."""
    if action.choices is not None:
        return "words"
    return {"DIR": "dir", "FILE": "file", "PATH": "file", "OUT": "file"}.get(value_of(action), "")


def words_of(actions: Sequence[argparse.Action]) -> Iterator[str]:
    """What can stand in the places of arguments without a name."""
    for action in actions:
        if not action.option_strings and not isinstance(action, argparse._SubParsersAction):
            yield from action.choices or ()


def contexts(program: Program) -> Iterator[tuple[str, Sequence[argparse.Action]]]:
    """(words that select it, arguments) of a program and of its own sub-commands."""
    yield program.name.removeprefix("unisono "), program.actions
    for verb, (_, actions) in verbs(program).items():
        yield f"{program.name.removeprefix('unisono ')} {verb}", actions


BASH_HEAD: Final = """\
# bash completion for {name}.
# Written by tools/generate_manuals.py from the parsers; do not edit.

_{ident}_dir() {{
    compopt -o filenames 2>/dev/null
    mapfile -t COMPREPLY < <(compgen -d -- "$word")
}}
_{ident}_file() {{
    compopt -o filenames 2>/dev/null
    mapfile -t COMPREPLY < <(compgen -f -- "$word")
}}
_{ident}_words() {{
    mapfile -t COMPREPLY < <(compgen -W "$*" -- "$word")
}}
_{ident}() {{
    local word=${{COMP_WORDS[COMP_CWORD]}} before=${{COMP_WORDS[COMP_CWORD - 1]}} context={context}
    COMPREPLY=()
"""
BASH_COMMANDS: Final = """\
    if ((COMP_CWORD == 1)); then
        _unisono_words {commands}
        return
    fi
    if [[ $context == keyring && $COMP_CWORD -gt 2 ]]; then
        context="keyring ${{COMP_WORDS[2]}}"
    fi
"""


def bash(name: str, everything: Sequence[Program]) -> str:
    """The completion of `unisono` or of a daemon."""
    is_daemon = name in FILES
    ident = name.replace("-", "_")
    words, values = [], []
    for program in everything:
        if program.name != name if is_daemon else program.name in FILES:
            continue
        for context, actions in contexts(program):
            own = [*words_of(actions)] if " " in context else [*verbs(program), *words_of(actions)]
            first = f"_{ident}_words {' '.join([*own, *flags(actions), '--help'])}"
            if any(kind(action) == "file" for action in actions if not action.option_strings):
                first = f"if [[ $word == -* ]]; then {first}; else _{ident}_file; fi"
            words.append(f'        "{context}") {first} ;;')
            for action in actions:
                if action.option_strings and value_of(action):
                    patterns = "|".join(f'"{context} {flag}"' for flag in action.option_strings)
                    known = " ".join(["words", *map(str, action.choices or ())])
                    how = known if action.choices else kind(action)
                    values.append(f"        {patterns}) {f'_{ident}_{how}' if how else ':'} ;;")
    return "\n".join(
        [
            BASH_HEAD.format(
                name=name, ident=ident, context=name if is_daemon else "${COMP_WORDS[1]}"
            )
            + ("" if is_daemon else BASH_COMMANDS.format(commands=" ".join(COMMANDS)))
            + '    case "$context $before" in',
            *values,
            '        *) case "$context" in',
            *words,
            "        esac ;;",
            "    esac",
            "}",
            f"complete -F _{ident} {name}",
            "",
        ]
    )


def quote(text: str) -> str:
    """For a single-quoted word of fish or zsh."""
    return text.replace("`", "").replace("'", "").replace("%%", "%")


def fish(everything: Sequence[Program]) -> str:
    """The completion of all programs for fish."""
    lines = [
        "# fish completion for unisono and its daemons.",
        "# Written by tools/generate_manuals.py from the parsers; do not edit.",
        "",
        "complete -c unisono -f",
    ]
    for name, command in COMMANDS.items():
        lines.append(
            f"complete -c unisono -n __fish_use_subcommand -a {name} -d '{quote(command.summary)}'"
        )
    for program in everything:
        for context, actions in contexts(program):
            lines += fish_arguments(program, context.split(), actions)
    return "\n".join(lines) + "\n"


def fish_arguments(
    program: Program, context: Sequence[str], actions: Sequence[argparse.Action]
) -> Iterator[str]:
    if program.name in FILES:
        start = f"complete -c {program.name}"
    else:
        seen = "; and ".join(f"__fish_seen_subcommand_from {word}" for word in context)
        start = f"complete -c unisono -n '{seen}'"
    values = {
        "dir": " -x -a '(__fish_complete_directories)'",
        "file": " -r -F",
        "": " -x",
    }
    if len(context) == 1:
        for verb, (summary, _) in verbs(program).items():
            yield f"{start} -a {verb} -d '{quote(summary)}'"
    for action in actions:
        names = [
            f"-l {flag[2:]}" if flag.startswith("--") else f"-s {flag[1:]}"
            for flag in action.option_strings
        ]
        if names:
            value = ""
            if value_of(action):
                given = " ".join(map(str, action.choices or ()))
                value = f" -x -a '{given}'" if given else values[kind(action)]
            yield f"{start} {' '.join(names)}{value} -d '{quote(action.help or '')}'"
        elif kind(action) == "file":
            yield f"{start} -F"
    if words := " ".join(words_of(actions)):
        yield f"{start} -a '{words}'"


def zsh(everything: Sequence[Program]) -> str:
    """The completion of all programs for zsh."""
    lines = [
        f"#compdef unisono {' '.join(FILES)}",
        "# Written by tools/generate_manuals.py from the parsers; do not edit.",
        "",
        "local -a commands",
        "commands=(",
        *(f"    '{name}:{quote(command.summary)}'" for name, command in COMMANDS.items()),
        ")",
        "if [[ $service == unisono ]]; then",
        "    if (( CURRENT == 2 )); then",
        "        _describe command commands",
        "        return",
        "    fi",
        "    shift words",
        "    (( CURRENT-- ))",
        "fi",
        "case ${words[1]:t} in",
    ]
    for program in everything:
        context, actions = next(contexts(program))
        lines.append(f"    {context}) _arguments -s \\")
        lines += [f"        {spec} \\" for spec in zsh_arguments(program, actions)]
        lines[-1] = lines[-1].removesuffix(" \\") + " ;;"
    return "\n".join([*lines, "esac", ""])


def zsh_arguments(program: Program, actions: Sequence[argparse.Action]) -> Iterator[str]:
    if given := verbs(program):
        yield f"'1:verb:({' '.join(given)})'"
        own = [action for _, each in given.values() for action in each if action.option_strings]
        actions = [*{action.option_strings[-1]: action for action in own}.values()]
    values = {"dir": "_files -/", "file": "_files", "": " "}
    place = 0
    for action in actions:
        words = " ".join(map(str, action.choices or ()))
        value = f"({words})" if words else values[kind(action)]
        about = quote(action.help or "").replace("[", "(").replace("]", ")").replace(":", "\\:")
        for flag in action.option_strings:
            takes = f":{value_of(action)}:{value}" if value_of(action) else ""
            yield f"'{flag}[{about}]{takes}'"
        if not action.option_strings:
            place += 1
            yield f"'{'*' if action.nargs == '*' else place}:{value_of(action)}:{value}'"


def main() -> int:
    everything = list(programs())
    texts = {
        TARGET / "man" / "man1" / "unisono.1": overview(everything),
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
    for program in everything:
        number = program.section
        path = TARGET / "man" / f"man{number}" / f"{program.page}.{number}"
        texts[path] = manual(program)
    agent = fence_agent()
    texts[TARGET / "man" / "man8" / f"{agent.page}.8"] = manual(agent)
    for name in ("unisono", *FILES):
        texts[TARGET / "completion" / "bash" / name] = bash(name, everything)
    texts[TARGET / "completion" / "fish" / "unisono.fish"] = fish(everything)
    texts[TARGET / "completion" / "zsh" / "_unisono"] = zsh(everything)
    parts = [TARGET / "man", TARGET / "completion"]
    old = (path for part in parts for path in part.rglob("*") if path.is_file())
    return finish({**dict.fromkeys(old), **texts})


if __name__ == "__main__":
    sys.exit(main())
