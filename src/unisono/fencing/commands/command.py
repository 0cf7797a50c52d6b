"""Argument parsing and output of `unisono fence`.

`run` dispatches each action. `hook`, `versions`, `confirm` and `retire` talk to the daemons on this
host. All others send requests to the hosts, as a fence agent does.
"""

import argparse
import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.levels import Levels
from unisono._os.command import EXIT_FAILED, CommandParser, printable, report_error
from unisono.engine.client.daemon_status import read_status
from unisono.fencing.agent.main import read_key, select_transport
from unisono.fencing.agent.manual import PARAMETERS, default_of
from unisono.fencing.agent.options import ALL_KEYS, FLAGS, OptionError, Options
from unisono.fencing.agent.transports import AUTHENTICATED_TRANSPORTS
from unisono.fencing.commands import hook
from unisono.fencing.commands.check import Stage, check
from unisono.fencing.commands.confirm import QUESTIONS, vouch
from unisono.fencing.commands.machines import HostError, Hosts, Machine, Report
from unisono.fencing.paths import fenced_endpoint
from unisono.fencing.wire.protocol import HASH_NAMES, OFF, ON, REBOOT

EXIT_OFF: Final = 3
TRANSPORT_OPTIONS: Final = (
    "key_file", "ipaddr", "vsock", "serial_device", "serial_params", "channel_address",
    "multicast_address", "ip_family", "interface", "ttl", "ipport", "callback_port", "hosts",
    "auth", "hash", "timeout", "insecure",
)  # fmt: skip
"""The agent options that this command exposes: those that select and configure the transport."""
METAVARS: Final = {
    "key_file": "FILE", "serial_device": "FILE", "ipaddr": "ADDRESS", "vsock": "CID",
    "channel_address": "ADDRESS", "multicast_address": "ADDRESS", "interface": "NAME",
    "hosts": "ADDRESSES", "ipport": "PORT", "callback_port": "PORTS", "timeout": "SECONDS",
    "ttl": "COUNT", "serial_params": "SPEED",
}  # fmt: skip
"""Placeholders for option values in the help text."""
CHOICES: Final = {
    "ip_family": ("auto", "ipv4", "ipv6"), "auth": HASH_NAMES, "hash": HASH_NAMES,
}  # fmt: skip
ACTIONS: Final = {
    "list": "list the VMs of all hosts",
    "status": "show whether a VM is on",
    "off": "power a VM off immediately, without a clean shutdown",
    "on": "power a VM on",
    "reboot": "power-cycle a VM",
    "check": "diagnose the path to the hosts without affecting any VM",
    "confirm": "confirm that a lost host is powered off, for the fencing daemons and the replicas "
    "on this host, or with --vm, that a VM that has migrated is off (as root)",
    "retire": "declare that a lost host will stay powered off (as root; without cluster mode, "
    "on each remaining host)",
    "hook": "install, remove or show the status of the libvirt hook (as root, in cluster mode)",
    "versions": "show the release of each host's daemon (on a host in cluster mode)",
}
POWER_ACTIONS: Final = {"off": OFF, "on": ON, "reboot": REBOOT}


def run(arguments: Sequence[str]) -> int:
    """Run `unisono fence` and return the exit status."""
    arguments_parser = parser()
    namespace = arguments_parser.parse_intermixed_args(arguments)  # allow options before MACHINE
    if namespace.action == "hook" and namespace.machine not in hook.OPERATIONS:
        arguments_parser.error(f"hook requires one of: {', '.join(hook.OPERATIONS)}")
    if namespace.vm is not None:
        if namespace.action != "confirm" or namespace.machine:
            arguments_parser.error("--vm goes with confirm, instead of the name of a host")
        namespace.action, namespace.machine = "confirm vm", namespace.vm
    if (namespace.action in ("list", "versions") and namespace.machine) or (
        namespace.action not in ("list", "versions", "check") and not namespace.machine
    ):
        verb = "takes no" if namespace.machine else "requires a"
        arguments_parser.error(f"{namespace.action} {verb} MACHINE argument")
    try:
        if namespace.action == "hook":
            return _manage_hook(namespace)
        if namespace.action == "versions":
            return _show_versions(namespace)
        if namespace.action in QUESTIONS:
            return _vouch(namespace)
        options = read_options(namespace)
        transport = select_transport(options, ALL_KEYS)
        if namespace.action == "check":
            return _print_stages(list(check(options, transport)), namespace.json)
        key = read_key(options) if transport in AUTHENTICATED_TRANSPORTS else b""
        return _ACTIONS[namespace.action](Hosts(options, transport, key), namespace)
    except (UnisonoError, OptionError) as error:
        return report_error("fence", error, as_json=namespace.json)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "fence",
        "Control the power state of virtual machines through their hosts, as a fence agent does. "
        "Unless an address is given, the request is multicast to all hosts.",
        {
            0: "success (for status: the VM is on)",
            EXIT_FAILED: "the action failed",
            EXIT_OFF: "the VM is off (status only)",
        },
    )
    meanings = "; ".join(f"{action}: {description}" for action, description in ACTIONS.items())
    parser.add_argument("action", metavar="ACTION", choices=ACTIONS, help=meanings)
    parser.add_argument(
        "machine", metavar="MACHINE", nargs="?",
        help="name or UUID of the VM; for confirm and retire, the name of the host, or its "
        "address without cluster mode; for hook, one of install, remove and status",
    )  # fmt: skip
    parser.add_argument("--vm", metavar="NAME", help="with confirm: name or UUID of a migrated VM")
    parser.add_argument(
        "--yes",
        action="store_true",
        help="with confirm and retire: do not prompt; with hook remove: proceed even if the "
        "cluster cannot be told",
    )
    parser.add_argument(
        "--instance",
        type=Path,
        metavar="DIR",
        help="with confirm, retire, hook and versions: instance directory of the daemons",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    letters = {key: flag for flag, key in FLAGS.items()}
    for key in TRANSPORT_OPTIONS:
        description = PARAMETERS[key][2]
        names = [f"-{letters[key]}"] if key in letters else []
        keywords: dict[str, Any] = {"metavar": METAVARS.get(key), "choices": CHOICES.get(key)}
        if key == "insecure":
            keywords = {"action": "store_const", "const": "1"}
        elif key == "vsock":
            keywords |= {"nargs": "?", "const": "2"}
        elif default := default_of(key):
            description += f" (default: {default})"
        parser.add_argument(*names, f"--{key.replace('_', '-')}", help=description, **keywords)
    return parser


def read_options(namespace: argparse.Namespace) -> Options:
    """Convert parsed arguments to agent options; raise UsageError for an invalid value."""
    options = Options()
    try:
        for key in TRANSPORT_OPTIONS:
            if (value := getattr(namespace, key)) is not None:
                options.set(key, value)
        if namespace.machine is not None:
            options.set("plug", namespace.machine)
    except OptionError as error:
        raise UsageError(str(error)) from error
    return options


# -- Actions on this host --------------------------------------------------------------------------


def _manage_hook(namespace: argparse.Namespace) -> int:
    if namespace.machine == "install":
        state = hook.install(namespace.instance)
    elif namespace.machine == "remove":
        state = hook.remove(namespace.instance, is_forced=namespace.yes)
    else:
        state = hook.status(namespace.instance)
    print(json.dumps(state._asdict(), indent=2) if namespace.json else printable(state.describe()))
    return EXIT_FAILED if namespace.machine == "status" and not state.is_active else 0


def _show_versions(namespace: argparse.Namespace) -> int:
    found = read_versions(namespace.instance)
    lines = map(printable, format_versions(found))
    print(json.dumps(found, indent=2) if namespace.json else "\n".join(lines))
    return EXIT_FAILED if found["mismatches"] else 0


def read_versions(directory: Path | None) -> dict[str, Any]:
    """Return the release and format levels of each host's daemon, from the local one's status."""
    status = read_status(fenced_endpoint(directory))
    versions: dict[str, Any] | None = status["fencing"].get("cluster", {}).get("versions")
    if versions is None:
        release = status["daemon"]["version"]
        raise UsageError(f"unisono-fenced {release} knows no other hosts: it needs cluster mode")
    return versions


def format_versions(versions: dict[str, Any]) -> Iterator[str]:
    """Yield the versions as lines of text."""
    yield f"Format level in use: {versions['format_level']}"
    for node, release in versions["releases"].items():
        levels = Levels(*versions["nodes"][node])
        yield f"{node}: release {release}, level {levels}"
    yield from versions["mismatches"]


def _vouch(namespace: argparse.Namespace) -> int:
    answers = vouch(namespace.action, namespace.machine, namespace.instance, is_sure=namespace.yes)
    if namespace.json:
        print(json.dumps(answers._asdict(), indent=2))
    else:
        lines = [*answers.done, *(f"Not told: {each}" for each in answers.absent)]
        print(*map(printable, lines), sep="\n")
        for each in answers.refused:
            print(f"unisono fence: refused by {printable(each)}", file=sys.stderr)
    return EXIT_FAILED if answers.refused else 0


# -- Requests to the hosts -------------------------------------------------------------------------


def _print_stages(stages: Sequence[Stage], as_json: bool) -> int:
    if as_json:
        print(json.dumps([stage._asdict() for stage in stages], indent=2))
    else:
        for stage in stages:
            verdict = "WARNING" if stage.is_warning else "ok" if stage.is_ok else "FAILED"
            print(f"{verdict:<7} {stage.name:<10} {printable(stage.text)}")
            for remedy in stage.remedies:
                print(f"{'':18} - {remedy}")
    return 0 if all(stage.is_ok for stage in stages) else EXIT_FAILED


def _list(hosts: Hosts, namespace: argparse.Namespace) -> int:
    machines = sorted(hosts.machines(), key=lambda vm: vm.name.lower())
    if namespace.json:
        print(json.dumps([vm._asdict() for vm in machines], indent=2))
        return 0
    width = max((len(printable(vm.name)) for vm in machines), default=0)
    for vm in machines:
        state = "on " if vm.is_on else "off"
        print(f"{printable(vm.name):{width}}  {state}  {vm.uuid}  {vm.host}".rstrip())
    if not machines:
        print("The responding hosts have no VMs that can be fenced from here.")
    return 0


def _status(hosts: Hosts, namespace: argparse.Namespace) -> int:
    known = hosts.find(namespace.machine)
    if known is not None:
        state = hosts.state(namespace.machine, known.host)
    elif hosts.is_gone(namespace.machine):
        known, state = Machine(namespace.machine, "", False, ""), "off"
    else:
        raise HostError(
            f"no host lists {namespace.machine!r}: run `unisono fence check` to diagnose"
        )
    if namespace.json:
        print(json.dumps({**known._asdict(), "is_on": state == "on"}, indent=2))
    else:
        print(f"{printable(known.name)} is {state}{_host_suffix(known.host)}")
    return 0 if state == "on" else EXIT_OFF


def _switch(hosts: Hosts, namespace: argparse.Namespace) -> int:
    report = hosts.switch(POWER_ACTIONS[namespace.action], namespace.machine)
    if namespace.json:
        print(json.dumps(report._asdict(), indent=2))
    if not report.is_done:
        print(f"unisono fence: {printable(report.reason)}", file=sys.stderr)
        return EXIT_FAILED
    if not namespace.json:
        print(describe(namespace.action, report))
    return 0


def describe(verb: str, report: Report) -> str:
    """Return a one-line summary of a completed power operation."""
    name = printable(report.machine) + _host_suffix(report.host)
    if report.before == "unknown":
        return f"The hosts report that {name} is {report.state}, but none of them lists it"
    if verb == "reboot":
        if report.state == "off":
            return f"{name} was off and stays off: use `unisono fence on` to start it"
        return f"{name} was rebooted"
    if report.before == report.state:
        return f"{name} was already {report.state}"
    return f"{name} was {report.before} and is now {report.state}"


def _host_suffix(host: str) -> str:
    return f" (host {host})" if host else ""


_ACTIONS: Final[Mapping[str, Callable[[Hosts, argparse.Namespace], int]]] = {
    "list": _list,
    "status": _status,
    **dict.fromkeys(POWER_ACTIONS, _switch),
}
