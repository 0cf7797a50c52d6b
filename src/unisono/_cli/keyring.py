"""`unisono keyring`: show and rotate the authkeys of a running cluster."""

import argparse
import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from unisono._base.crypto.keys import AUTHKEY_BYTES_MAX
from unisono._base.errors import CsError, UnisonoError, UsageError
from unisono._base.limits import KEYRING_SECONDS_MAX
from unisono._base.wire.stream_protocol import Verb
from unisono._client.discovery import find_instance
from unisono._client.keyring import KeyringResponse, send_keyring_command
from unisono._linux.command import between
from unisono._linux.key_file import read_key_file
from unisono._runtime.cli_arguments import CommandParser, add_instance, report_error

SECONDS_DEFAULT: Final = 30.0
SECONDS_MIN: Final = 0.1
KEY_BYTES: Final = 256
EXIT_REJECTED: Final = 1
Body = Mapping[str, Any]


def _fingerprint(text: str) -> bytes:
    try:
        kid = bytes.fromhex(text)
    except ValueError:
        kid = b""
    if len(kid) != 4:
        raise argparse.ArgumentTypeError(
            f"invalid fingerprint {text!r}: expected 8 hexadecimal digits"
        )
    return kid


def parser() -> CommandParser:
    """Build the argument parser."""
    common = argparse.ArgumentParser(add_help=False)
    add_instance(common)
    common.add_argument("--json", action="store_true", help="print the result as JSON")
    change = argparse.ArgumentParser(add_help=False, parents=[common])
    change.add_argument(
        "--timeout",
        type=between(SECONDS_MIN, KEYRING_SECONDS_MAX, float),
        default=SECONDS_DEFAULT,
        metavar="SECONDS",
        help=f"how long to wait for the other nodes (default {SECONDS_DEFAULT:g})",
    )
    change.add_argument(
        "--force", action="store_true", help="proceed even if some nodes do not have the key"
    )
    parser = CommandParser(
        "keyring",
        "Rotate the cluster key without downtime: install the new key, switch to it with `use`, "
        "then remove the old one.",
        {
            0: "the command succeeded on all connected nodes",
            EXIT_REJECTED: "the command was rejected, or a node did not respond",
        },
    )
    verbs = parser.add_subparsers(
        dest="verb", required=True, metavar="VERB", parser_class=argparse.ArgumentParser
    )
    verbs.add_parser("show", parents=[common], help="show the key fingerprints of each node")
    install = verbs.add_parser(
        "install", parents=[change], help="distribute a new key to all nodes"
    )
    source = install.add_mutually_exclusive_group()
    source.add_argument(
        "file",
        nargs="?",
        type=Path,
        metavar="FILE",
        help="key file; omit it to resume an interrupted installation",
    )
    source.add_argument(
        "--generate", action="store_true", help=f"create a new key of {KEY_BYTES} bytes"
    )
    use = verbs.add_parser("use", parents=[change], help="switch all nodes to the new key")
    remove = verbs.add_parser(
        "remove", parents=[change], help="remove the old key so that it is no longer accepted"
    )
    for verb, role_name in ((use, "next"), (remove, "previous")):
        verb.add_argument(
            "kid",
            nargs="?",
            type=_fingerprint,
            default=b"",
            metavar="FINGERPRINT",
            help=f"fingerprint of the key (default: the {role_name} key)",
        )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run a keyring command and return the exit status."""
    options = parser().parse_args(arguments)
    verb = Verb[options.verb.upper()]
    try:
        response = _send_command(options, verb)
    except UnisonoError as error:
        return report_error("keyring", error, as_json=options.json)
    if options.json:
        print(json.dumps(response.body, indent=2))
    elif response.error is CsError.OK:
        print("\n".join(_DESCRIBE[verb](response.body)))
    if response.error is not CsError.OK:
        print(f"unisono keyring: {_format_error(response)}", file=sys.stderr)
        return EXIT_REJECTED
    return 0


def _send_command(options: argparse.Namespace, verb: Verb) -> KeyringResponse:
    """Send the command, print progress updates and return the final response."""
    seconds = SECONDS_DEFAULT if verb is Verb.SHOW else options.timeout
    force = verb is not Verb.SHOW and options.force
    argument = _key_to_install(options) if verb is Verb.INSTALL else getattr(options, "kid", b"")
    response = KeyringResponse(True, CsError.LIBRARY, {})
    for response in send_keyring_command(
        find_instance(options.instance), verb, argument, force=force, seconds=seconds
    ):
        if not response.is_final and not options.json:
            print(f"waiting for {_format_nodes(response.body.get('missing'))}", flush=True)
    return response


def _key_to_install(options: argparse.Namespace) -> bytes:
    """Return the key to install, or empty bytes to resume an interrupted installation."""
    if options.generate:
        return os.urandom(KEY_BYTES)
    if options.file is None:
        return b""
    key = read_key_file(options.file, AUTHKEY_BYTES_MAX)
    if not key:
        raise UsageError(f"key file {options.file} is empty")
    return key


def _format_error(response: KeyringResponse) -> str:
    if response.error is CsError.NOT_SUPPORTED and not response.body:
        return (
            "this daemon does not use transport ust (totem.transport); with knet, write the new "
            "key file on all nodes, then run `unisono reload`"
        )
    text = str(response.body.get("text") or response.error.name)
    missing = response.body.get("missing")
    return f"{text}: {_format_nodes(missing)}" if missing else text


# -- text output -----------------------------------------------------------------------------------


def _describe_show(body: Body) -> Iterator[str]:
    for role in ("active", "next", "previous"):
        if body.get(role):
            yield f"{role:<10}{body[role]}"
    if body.get("retired"):
        yield f"{'removed':<10}{' '.join(body['retired'])}"
    yield f"{'node':<10}{'active':<10}{'next':<10}previous"
    for row in body["nodes"]:
        kids = "".join(f"{row.get(role) or '-':<10}" for role in ("active", "next", "previous"))
        absent = (
            "" if row["is_present"] else "absent; last known keys" if "active" in row else "absent"
        )
        yield f"{row['node']:<10}{kids}{absent}".rstrip()
    if not body["is_settled"]:
        yield "The connected nodes do not all have the same keys yet."


def _describe_install(body: Body) -> Iterator[str]:
    yield f"{body['kid']} is installed on {_format_nodes(body['done'])}; next: unisono keyring use"
    yield from _describe_absent(body)


def _describe_use(body: Body) -> Iterator[str]:
    nodes = _format_nodes(body["done"])
    yield f"{body['kid']} is active on {nodes}; the previous key is still accepted"
    yield from _describe_absent(body)
    if not body["absent"]:
        yield "next: unisono keyring remove"


def _describe_absent(body: Body) -> Iterator[str]:
    if body["absent"]:
        yield f"absent: {_format_nodes(body['absent'])}; the key is sent when they are back"


def _describe_remove(body: Body) -> Iterator[str]:
    yield f"{body['kid']} is removed from {_format_nodes(body['done'])} and no longer accepted"
    if body["by_hand"]:
        yield (
            f"absent: {_format_nodes(body['by_hand'])}; they may not have the current key: "
            "copy the key file to them by hand"
        )


_DESCRIBE: Final[dict[Verb, Callable[[Body], Iterator[str]]]] = {
    Verb.SHOW: _describe_show,
    Verb.INSTALL: _describe_install,
    Verb.USE: _describe_use,
    Verb.REMOVE: _describe_remove,
}


def _format_nodes(nodes: Sequence[int] | None) -> str:
    if not nodes:
        return "no node"
    return f"node{'s' if len(nodes) > 1 else ''} {', '.join(map(str, nodes))}"
