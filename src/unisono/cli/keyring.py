"""`unisono auth keyring`: show and rotate the authkeys of a running cluster."""

import argparse
import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from unisono._base.crypto import AUTHKEY_BYTES_MAX, decode_key_file
from unisono._base.errors import ConnectionLost, CsError, UnisonoError, UsageError
from unisono._base.limits import KEYRING_SECONDS_MAX
from unisono._os.command import EXIT_FAILED, CommandParser, between, printable, report_error
from unisono._os.linux.key_file import read_key_file
from unisono.cli.pipes import is_pipe, open_input
from unisono.cli.target import report_absence
from unisono.engine.client.discovery import stream_endpoint
from unisono.engine.client.request import KeyringResponse, send_keyring_command
from unisono.engine.wire.stream_protocol import Verb
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import Url, member_socket
from unisono.store.commands.client_command import add_location, check_url, find_url
from unisono.store.wire.addresses import UNIX

if TYPE_CHECKING:
    from unisono.store.server.admin.live import KeyCensus

T = TypeVar("T")
ROLES: Final = "active", "next", "previous"
SECONDS_DEFAULT: Final = 30.0
SECONDS_MIN: Final = 0.1
KEY_BYTES: Final = 256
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
    location = common.add_argument_group("connection")
    add_location(location)
    location.add_argument(
        "--data-dir", dest="path", type=Path, metavar="DIR", help="use the member that runs here"
    )
    common.set_defaults(timeout=SECONDS_DEFAULT, force=False, generate=False, file=None, kid=b"")
    common.set_defaults(offline=False)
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
        "--force", action="store_true", help="proceed even if that shuts out nodes or clients"
    )
    parser = CommandParser(
        "auth keyring",
        "Rotate the cluster key without downtime: install the new key, switch to it with `use`, "
        "replace the clients' credentials, then remove the old key. If the options lead to a "
        "daemon or, by default, if one is running, the command applies to that daemon's key.",
        {
            0: "the command succeeded on all connected nodes",
            EXIT_FAILED: "the command was rejected, or a node did not respond",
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
        help="key file, or - for standard input; omit it to resume an interrupted installation",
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
    check_url("auth keyring", options)
    verb, url = Verb[options.verb.upper()], None
    try:
        argument = options.kid if options.file is None else _read_key(options.file)
        if (url := _find_daemon(options)) is None:
            response, lines = _run_on_member(options, verb, argument)
        else:
            response = _run_on_daemon(options, url.instance, verb, argument)
            lines = _DESCRIBE[verb](response.body)
    except UnisonoError as error:
        if url and isinstance(error, ConnectionLost):
            report_absence("auth keyring", url)
        return report_error("auth keyring", error, as_json=options.json)
    if options.json:
        print(json.dumps(response.body, indent=2))
    elif response.error is CsError.OK:
        print("\n".join(map(printable, lines)))
    if response.error is not CsError.OK:
        print(f"unisono auth keyring: {_format_error(response)}", file=sys.stderr)
        return EXIT_FAILED
    return 0


def _find_daemon(options: argparse.Namespace) -> Url | None:
    """Return the URL of the selected daemon, or None if a member is selected."""
    if options.path is not None:
        return None
    url = find_url(options)
    if url.text:
        return url if url.has_daemon else None
    with suppress(OSError, UnisonoError), stream_endpoint(None).connect(1.0):
        return url
    # Without unisonod, the system's member has a ring of its own, or runs on Corosync's.
    return None if os.access(url.addresses[0].removeprefix(UNIX), os.F_OK) else url


def _run_on_daemon(
    options: argparse.Namespace, instance: Path | None, verb: Verb, argument: bytes
) -> KeyringResponse:
    """Send the command, print progress updates and return the final response."""
    if options.generate:
        argument = os.urandom(KEY_BYTES)
    if verb is Verb.REMOVE and not options.force and (text := _consult_member(options, instance)):
        return KeyringResponse(True, CsError.BAD_OPERATION, {"text": text})
    response = KeyringResponse(True, CsError.LIBRARY, {})
    for response in send_keyring_command(
        instance, verb, argument, force=options.force, seconds=options.timeout
    ):
        if not response.is_final and not options.json:
            print(f"waiting for {_format_nodes(response.body.get('missing'))}", flush=True)
    return response


def _consult_member(options: argparse.Namespace, instance: Path | None) -> str:
    """Return why the members on a daemon still need the key that is about to be removed."""
    if not os.access(member_socket(instance, options.namespace or DEFAULT_NAMESPACE), os.F_OK):
        return ""
    *_, shown = send_keyring_command(instance, Verb.SHOW, seconds=options.timeout)
    kid = options.kid or bytes.fromhex(shown.body.get("previous") or "")
    try:
        return str(_ask(options, "rotate_key", ("check", kid, False), dict[str, Any])["text"])
    except UnisonoError as error:
        return f"cannot ask this node's member whether it needs the key ({error}): see --force"


def _run_on_member(
    options: argparse.Namespace, verb: Verb, argument: bytes
) -> tuple[KeyringResponse, Iterator[str]]:
    from msgspec import to_builtins

    from unisono.store.server.admin.live import KeyCensus

    if verb is Verb.SHOW:
        census = _ask(options, "keys", (), KeyCensus)
        body = {role: census.keys.get(role) for role in ROLES} | to_builtins(census)
        return KeyringResponse(True, CsError.OK, body), _describe_census(census)
    step = "generate" if options.generate else options.verb
    body = _ask(options, "rotate_key", (step, argument, options.force), dict[str, Any])
    error = CsError.BAD_OPERATION if "text" in body else CsError.OK
    return KeyringResponse(True, error, body), _DESCRIBE[verb](body)


def _ask(
    options: argparse.Namespace, method: str, arguments: tuple[object, ...], result: type[T]
) -> T:
    from unisono.cli.admin.requests import reach_member, request

    with reach_member(options):
        return request(options, method, arguments, result)


def _read_key(path: Path) -> bytes:
    if is_pipe(path):
        key = open_input().read(AUTHKEY_BYTES_MAX + 1)
    else:
        key = read_key_file(path, AUTHKEY_BYTES_MAX)
    if not key:
        raise UsageError(f"key file {path} is empty")
    return decode_key_file(key, path)


def _format_error(response: KeyringResponse) -> str:
    if response.error is CsError.NOT_SUPPORTED and not response.body:
        return (
            "this daemon does not use transport ust (totem.transport); with knet, write the new "
            "key file on all nodes, then run `unisono admin reload`. If members use that file "
            "too, first copy the new key to FILE.next on all nodes, and keep the old one in "
            "FILE.previous until their clients have new credentials"
        )
    text = str(response.body.get("text") or response.error.name)
    missing = response.body.get("missing")
    return f"{text}: {_format_nodes(missing)}" if missing else text


# -- text output -----------------------------------------------------------------------------------


def _describe_show(body: Body) -> Iterator[str]:
    for role in ROLES:
        if body.get(role):
            yield f"{role:<10}{body[role]}"
    if body.get("retired"):
        yield f"{'removed':<10}{' '.join(body['retired'])}"
    yield f"{'node':<10}{'active':<10}{'next':<10}previous"
    for row in body["nodes"]:
        kids = "".join(f"{row.get(role) or '-':<10}" for role in ROLES)
        absent = (
            "" if row["is_present"] else "absent; last known keys" if "active" in row else "absent"
        )
        yield f"{row['node']:<10}{kids}{absent}".rstrip()
    if not body["is_settled"]:
        yield "The connected nodes do not all have the same keys yet."


def _describe_census(census: "KeyCensus") -> Iterator[str]:
    yield from (f"{role:<10}{kid}" for role, kid in census.keys.items())
    width = 2 + max(map(len, ["member", *census.absent, *(x.name for x in census.members)]))
    yield f"{'member':<{width}}active    next      previous  file of the active key"
    for member in census.members:
        kids = "".join(f"{member.keys.get(role, '-'):<10}" for role in ROLES)
        yield f"{member.name:<{width}}{kids}{member.file or '-'}"
    yield from (f"{name:<{width}}absent" for name in census.absent)
    if clients := census.find_clients(census.previous):
        yield f"clients with credentials of the previous key: {', '.join(clients)}"
    yield from _describe_outdated(census.find_outdated())


def _describe_outdated(names: Sequence[str]) -> Iterator[str]:
    if names:
        yield f"put the active key into the key file or UNISONO_KEY of {', '.join(names)}"


def _describe_install(body: Body) -> Iterator[str]:
    nodes = _format_nodes(body["done"])
    yield f"{body['kid']} is installed on {nodes}; next: unisono auth keyring use"
    yield from _describe_absent(body)


def _describe_use(body: Body) -> Iterator[str]:
    nodes = _format_nodes(body["done"])
    yield f"{body['kid']} is active on {nodes}; the previous key is still accepted"
    yield from _describe_absent(body)
    if "outdated" in body:  # only members have clients with credentials
        yield from _describe_outdated(body["outdated"])
        yield "next: replace the clients' credentials, then unisono auth keyring remove"
    elif not body["absent"]:
        yield "next: unisono auth keyring remove"


def _describe_absent(body: Body) -> Iterator[str]:
    if body["absent"]:
        yield f"absent: {_format_nodes(body['absent'])}; the key is sent when they are back"


def _describe_remove(body: Body) -> Iterator[str]:
    yield f"{body['kid']} is removed from {_format_nodes(body['done'])} and no longer accepted"
    yield from _describe_outdated(body.get("outdated", ()))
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


def _format_nodes(nodes: Sequence[int | str] | None) -> str:
    if not nodes:
        return "no node"
    return f"node{'s' if len(nodes) > 1 else ''} {', '.join(map(str, nodes))}"
