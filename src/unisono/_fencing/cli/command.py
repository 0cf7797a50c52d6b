"""`unisono fence`: the arguments, and what is printed."""

import argparse
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._fencing.agent.main import read_key, transport_of
from unisono._fencing.agent.manual import PARAMETERS, default_of
from unisono._fencing.agent.options import ALL_KEYS, FLAGS, OptionError, Options
from unisono._fencing.agent.transports import KEYED
from unisono._fencing.cli.check import Leg, check
from unisono._fencing.cli.confirm import confirm
from unisono._fencing.cli.machines import HostError, Hosts, Report
from unisono._fencing.wire.protocol import HASH_NAMES, OFF, ON, REBOOT
from unisono._runtime.cli_arguments import CommandParser, report_error
from unisono._runtime.printable import printable

EXIT_FAILED: Final = 1
EXIT_OFF: Final = 3
OFFERED: Final = (
    "key_file", "ipaddr", "vsock", "serial_device", "serial_params", "channel_address",
    "multicast_address", "ip_family", "interface", "ttl", "ipport", "callback_port", "hosts",
    "auth", "hash", "timeout", "insecure",
)  # fmt: skip
"""The agent's options that say how to reach the hosts."""
VALUES: Final = {
    "key_file": "FILE", "serial_device": "FILE", "ipaddr": "ADDRESS", "vsock": "CID",
    "channel_address": "ADDRESS", "multicast_address": "ADDRESS", "interface": "NAME",
    "hosts": "ADDRESSES", "ipport": "PORT", "callback_port": "PORTS", "timeout": "SECONDS",
    "ttl": "COUNT", "serial_params": "SPEED",
}  # fmt: skip
"""What stands for their values in the help text."""
CHOICES: Final = {
    "ip_family": ("auto", "ipv4", "ipv6"), "auth": HASH_NAMES, "hash": HASH_NAMES,
}  # fmt: skip
ACTIONS: Final = {
    "list": "show the machines of all hosts",
    "status": "say whether a machine is on",
    "off": "switch it off at once, as if its power failed",
    "on": "start it",
    "reboot": "switch it off and on",
    "check": "try the whole way to the hosts without switching anything, and say what is wrong",
    "confirm": "on a host in cluster mode, as root: say that another host, which is lost, is off",
}
ORDERS: Final = {"off": OFF, "on": ON, "reboot": REBOOT}


def parser() -> CommandParser:
    """The arguments."""
    parser = CommandParser(
        "fence",
        "Switch virtual machines through the hosts that run them, as a cluster's fencing does. "
        "Without an address the request goes to all hosts by multicast.",
        {0: "done; the machine is on", EXIT_FAILED: "failed", EXIT_OFF: "status: it is off"},
    )
    meanings = "; ".join(f"{action}: {about}" for action, about in ACTIONS.items())
    parser.add_argument("action", metavar="ACTION", choices=ACTIONS, help=meanings)
    parser.add_argument(
        "machine", metavar="MACHINE", nargs="?",
        help="its name or UUID; list takes none, confirm the name of a host",
    )  # fmt: skip
    parser.add_argument("--yes", action="store_true", help="confirm without a question")
    parser.add_argument(
        "--instance",
        type=Path,
        metavar="DIR",
        help="confirm: that of unisono-fenced",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    letters = {key: flag for flag, key in FLAGS.items()}
    for key in OFFERED:
        about = PARAMETERS[key][2]
        names = [f"-{letters[key]}"] if key in letters else []
        how: dict[str, Any] = {"metavar": VALUES.get(key), "choices": CHOICES.get(key)}
        if key == "insecure":
            how = {"action": "store_const", "const": "1"}
        elif key == "vsock":
            how |= {"nargs": "?", "const": "2"}
        elif default := default_of(key):
            about += f" (default: {default})"
        parser.add_argument(*names, f"--{key.replace('_', '-')}", help=about, **how)
    return parser


def read_options(given: argparse.Namespace) -> Options:
    """The agent's options. UsageError."""
    options = Options()
    try:
        for key in OFFERED:
            if (value := getattr(given, key)) is not None:
                options.set(key, value)
        if given.machine is not None:
            options.set("plug", given.machine)
    except OptionError as error:
        raise UsageError(str(error)) from error
    return options


def run(arguments: Sequence[str]) -> int:
    """Ask the hosts, and say what they have done."""
    arguments_parser = parser()
    given = arguments_parser.parse_intermixed_args(arguments)  # the machine may come last
    if (given.action == "list" and given.machine) or (
        given.action not in ("list", "check") and not given.machine
    ):
        arguments_parser.error(f"{given.action} takes {'no' if given.machine else 'a'} machine")
    try:
        if given.action == "confirm":
            text = confirm(given.machine, given.instance, is_sure=given.yes)
            print(json.dumps({"text": text}, indent=2) if given.json else printable(text))
            return 0
        options = read_options(given)
        transport = transport_of(options, ALL_KEYS)
        if given.action == "check":
            return _print_legs(list(check(options, transport)), given.json)
        key = read_key(options) if transport in KEYED else b""
        return _ACTIONS[given.action](Hosts(options, transport, key), given)
    except (UnisonoError, OptionError) as error:
        return report_error("fence", error, as_json=given.json)


def _list(hosts: Hosts, given: argparse.Namespace) -> int:
    machines = sorted(hosts.machines(), key=lambda each: each.name.lower())
    if given.json:
        print(json.dumps([each._asdict() for each in machines], indent=2))
        return 0
    width = max((len(printable(each.name)) for each in machines), default=0)
    for each in machines:
        state = "on " if each.is_on else "off"
        print(f"{printable(each.name):{width}}  {state}  {each.uuid}  {each.host}".rstrip())
    if not machines:
        print("The hosts that answer have no machines that may be switched from here.")
    return 0


def _status(hosts: Hosts, given: argparse.Namespace) -> int:
    known = hosts.find(given.machine)
    if known is None:
        raise HostError(f"no host lists {given.machine!r}: `unisono fence check` says why")
    state = hosts.state(given.machine, known.host)
    if given.json:
        print(json.dumps({**known._asdict(), "is_on": state == "on"}, indent=2))
    else:
        print(f"{printable(known.name)} is {state}{_place(known.host)}")
    return 0 if state == "on" else EXIT_OFF


def _switch(hosts: Hosts, given: argparse.Namespace) -> int:
    report = hosts.switch(ORDERS[given.action], given.machine)
    if given.json:
        print(json.dumps(report._asdict(), indent=2))
    if not report.is_done:
        print(f"unisono fence: {printable(report.reason)}", file=sys.stderr)
        return EXIT_FAILED
    if not given.json:
        print(describe(given.action, report))
    return 0


def describe(verb: str, report: Report) -> str:
    """What an order has done."""
    name = printable(report.machine) + _place(report.host)
    if report.before == "unknown":
        return f"The hosts say that {name} is {report.state}, but none of them lists it"
    if verb == "reboot":
        if report.state == "off":
            return f"{name} was off, and stays off: `unisono fence on` starts it"
        return f"{name} was switched off and on"
    if report.before == report.state:
        return f"{name} was {report.state} already"
    return f"{name} was {report.before}, and is {report.state} now"


def _place(host: str) -> str:
    return f" (host {host})" if host else ""


def _print_legs(legs: Sequence[Leg], as_json: bool) -> int:
    if as_json:
        print(json.dumps([leg._asdict() for leg in legs], indent=2))
    else:
        for leg in legs:
            print(f"{'ok' if leg.is_ok else 'FAILED':<7} {leg.name:<10} {printable(leg.text)}")
            for remedy in leg.remedies:
                print(f"{'':18} - {remedy}")
    return 0 if all(leg.is_ok for leg in legs) else EXIT_FAILED


_ACTIONS: Final[Mapping[str, Callable[[Hosts, argparse.Namespace], int]]] = {
    "list": _list,
    "status": _status,
    **dict.fromkeys(ORDERS, _switch),
}
