"""Tests for the agent's option parsing, metadata and help."""

import xml.etree.ElementTree as ET

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.fencing.agent.conftest import Run
from tests.support.cases import in_one_test
from unisono.fencing.agent.options import (
    ALL_KEYS,
    VIRT_KEYS,
    XVM_KEYS,
    OptionError,
    Options,
    read_arguments,
    read_input,
)
from unisono.fencing.wire import protocol as fv


def parse_arguments(*arguments: str) -> Options:
    options = Options()
    assert read_arguments(options, ALL_KEYS, arguments) == ""
    return options


def parse_stdin(text: str) -> tuple[Options, list[str]]:
    options = Options()
    return options, read_input(options, XVM_KEYS, text.encode())


@in_one_test(
    ("arguments", "key", "value"),
    [
        (("-o", "OFF"), "action", fv.OFF),
        (("-ooff",), "action", fv.OFF),
        (("--action=list-status",), "action", fv.HOSTLIST),
        (("--key-file", "/k"), "key_file", "/k"),
        (("-d", "-ddu"), "debug", 3),
        (("-unvm",), "plug", "vm"),
        (("-unvm",), "use_uuid", True),
        (("-H", "vm"), "plug", "vm"),
        (("-S",), "vsock", 2),
        (("-S7",), "vsock", 7),
        (("-P", "9600,8N1"), "serial_params", 9600),
        (("-C", "SHA512"), "auth", 3),
        (("--callback-port", "1229"), "callback_port", (1229, 1229)),
        (("--callback-port=40000-40100",), "callback_port", (40_000, 40_100)),
        (("--hosts", "10.0.0.1,fd00::1"), "hosts", (b"\n\0\0\1", b"\xfd" + bytes(14) + b"\1")),
        (("--insecure",), "insecure", True),
        ((), "action", fv.REBOOT),
    ],
)
def test_valid_arguments_are_parsed(arguments: tuple[str, ...], key: str, value: object) -> None:
    assert getattr(parse_arguments(*arguments), key) == value


@in_one_test(
    ("arguments", "text"),
    [
        (("-x",), "unrecognized option '-x'"),
        (("off",), "unrecognized option 'off'"),
        (("-",), "unrecognized option '-'"),
        (("-S", "5"), "unrecognized option '5'"),
        (("-o",), "option -o requires a value"),
        (("-o", "stop"), "Unsupported action: 'stop' (allowed: null, off, "),
        (("-p", "0"), "Invalid ipport: '0' (allowed: 1 to 65535)"),
        (("-p", "1229x"), "Invalid ipport"),
        (("-t", "9" * 5000), "Invalid timeout"),
        (("-w", "-1"), "Invalid delay"),
        (("-w", "0" * 5000), "Invalid delay"),
        (("-a", "10.0.0.1"), "(allowed: 224.0.0.0/4 and ff00::/8)"),
        (("-a", "all"), "'all' is not a numeric IP address"),
        (("-n", ""), "Invalid domain name"),
        (("-n", "n" * 64), "longer than 63 bytes"),
        (("-n", "a", "-H", "b"), "Domain/UUID may not be specified more than once"),
        (("--hosts", "10.0.0.1,"), "'' is not a numeric IP address"),
        (("-o", "status", "-o", "off"), "Conflicting actions"),
        (("-S1",), "Invalid vsock: '1'"),
    ],
)
def test_invalid_arguments_are_rejected(arguments: tuple[str, ...], text: str) -> None:
    with pytest.raises(OptionError) as error:
        parse_arguments(*arguments)
    assert text in str(error.value)


def test_stdin_is_parsed_like_fence_virt() -> None:
    options, ignored = parse_stdin(
        "# plug=no\n\n \tPLUG=vm\nnodename=a\r\nself=b\nagent=fence_xvm\n"
        "option=status # as of old\n"
        "timeout=5 seconds\nserial_device=/dev/ttyS0\nipport=1230"
    )
    assert (options.plug, options.action, options.timeout) == ("vm", fv.STATUS, 5)
    assert options.ipport == 1230
    assert ignored == [
        "Ignoring text after 'timeout=5'",
        "Parse error: Ignoring unknown option 'serial_device'",
    ]


@in_one_test(
    "text", ["plug=my vm", "port=a\ndomain=b", "action\nplug=vm", "debug=x", "debug=²", "plug=a\0b"]
)
def test_ambiguous_or_invalid_stdin_is_rejected(text: str) -> None:
    with pytest.raises(OptionError):
        parse_stdin(text)


@in_one_test(
    "line",
    [
        "acton=status",
        "operation=stattus",
        "action:status",
        '"action=status"',
        "status",
        "-o status",
        "\ufeffaction=status",
        "\xa0action=status",
        "nodename=a action=status",
        "timeout=5 action=status",
        "action=status\noption=reboot",
        "#" * 65_536 + "\naction=status",
    ],
)
def test_unreadable_action_is_not_a_reboot(line: str) -> None:
    with pytest.raises(OptionError):
        parse_stdin(f"port=vm\n{line}\n")


@in_one_test(
    ("text", "action"),
    [
        ("\ufeffaction=status\r\nport=vm\r\n", fv.STATUS),
        ("port=vm # action=status\n # action=on\nlogin=root\nnodename=a", fv.REBOOT),
        ("# comment\rport=vm\raction=status", fv.STATUS),
        ("acton=status\naction=off", fv.OFF),
        ("option=reboot\naction=monitor", fv.DEVSTATUS),
        ("option=reboot\naction=off", fv.OFF),
    ],
)
def test_clear_action_is_used(text: str, action: int) -> None:
    assert parse_stdin(text)[0].action == action


@given(st.binary())
def test_random_stdin_raises_only_option_error(data: bytes) -> None:
    try:
        read_input(Options(), ALL_KEYS, data)
    except OptionError as error:
        assert str(error)  # noqa: PT017  both ways are right


@in_one_test(
    ("name", "keys"), [("fence_xvm", XVM_KEYS), ("fence_virt", VIRT_KEYS), ("any", ALL_KEYS)]
)
def test_metadata_lists_options_of_program_name(name: str, keys: tuple[str, ...], run: Run) -> None:
    status, text, errors = run(name, "-o", "metadata")
    assert (status, errors) == (0, "")
    agent = ET.fromstring(text)
    assert agent.get("name") == name
    assert [parameter.get("name") for parameter in agent.iter("parameter")] == list(keys)
    assert all(parameter.findtext("shortdesc") for parameter in agent.iter("parameter"))


def test_program_name_restricts_transport_options(run: Run) -> None:
    assert "unrecognized option '-T'" in run("fence_xvm", "-T", "127.0.0.1")[2]
    assert "unrecognized option '-a'" in run("fence_virt", "-a", "225.0.0.12")[2]


@in_one_test(
    ("arguments", "status", "errors"),
    [
        (("-n", "vm"), 0, ""),
        ((), 1, "No domain specified!\n"),
        (
            ("-n", "vm", "-k", "/nowhere"),
            1,
            "Invalid key file: '/nowhere' (No such file or directory)",
        ),
    ],
)
def test_validate_all_checks_options(
    run: Run, arguments: tuple[str, ...], status: int, errors: str
) -> None:
    answer = run("fence_xvm", "-k", "key32", "-o", "validate-all", *arguments)
    assert answer[:2] == (status, "")
    assert answer[2].startswith(errors)


@in_one_test("word", ["-h", "-?", "--help", "-V", "--version"])
def test_help_and_version_exit_successfully(run: Run, word: str) -> None:
    status, text, errors = run("fence_virt", "-d", word, "-n", "vm")
    assert (status, errors) == (0, "")
    assert "fence_virt" in text
