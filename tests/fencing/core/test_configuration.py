"""Tests for parsing and validating fence_virt.conf."""

from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cases import in_one_test
from unisono._base.config.grammar import ConfigErrors
from unisono._base.limits import CONFIG_BYTES_MAX
from unisono._base.text import decode_text
from unisono.fencing.core import configuration
from unisono.fencing.core.configuration import load, parse_syntax
from unisono.fencing.core.schema import (
    SECTIONS,
    BackendSettings,
    KeySettings,
    MulticastSettings,
    SerialSettings,
    TcpSettings,
)

DEBIAN = """\
fence_virtd {
	listener = "multicast";
	backend = "libvirt";
}

listeners {
	multicast {
		key_file = "/etc/fence_virt.key";
		address = "225.0.0.12";
		# Needed on Fedora systems
		interface = "virbr0";
	}
}

backends {
	libvirt {
		uri = "qemu:///system";
	}
}

"""
MINIMAL = 'fence_virtd { listener = "tcp"; backend = "null"; }'


def errors_of(text: str) -> list[str]:
    with pytest.raises(ConfigErrors) as caught:
        load(text, "f")
    return caught.value.errors


def test_debian_default_configuration_loads() -> None:
    settings, warnings = load(DEBIAN, "fence_virt.conf")
    assert not warnings
    (listener,) = settings.listeners
    assert isinstance(listener, MulticastSettings)
    assert listener.key == KeySettings("", ("/etc/fence_virt.key",))
    assert (listener.address, listener.port, listener.interface) == ("225.0.0.12", 1229, "virbr0")
    assert (listener.hash_type_min, listener.auth_type) == (2, 2)
    assert settings.backends == (BackendSettings("libvirt", "libvirt", ("qemu:///system",)),)
    assert (settings.groups, settings.unknown, settings.start_on_reboot) == (None, "fail", False)


@in_one_test(
    ("text", "line", "wanted"),
    [
        ("", 1, "found the end of the file; expected a section or a value"),
        ("# only\n", 2, "found the end of the file; expected a section or a value"),
        ("a = b;", 1, "found b; expected a double-quoted string as the value of a"),
        ('a = "";', 1, "found an empty string; expected at least one character"),
        ('\na = "x', 2, "found an unterminated string"),
        ('a = "x"\n\nb = "y";', 3, 'found b; expected ";" after the value of a'),
        ("a b;", 1, 'found b; expected "=" or "{" after a'),
        ("a { };", 1, "found ;; expected a name"),
        ('a {\n b = "1";', 2, 'found the end of the file; expected a name or "}" (a opens on'),
        ('a = "x";\r\n', 1, "expected Unix line endings: convert the file with dos2unix"),
        ("a {" * 17 + "}" * 17, 1, "at most 16 levels of nested sections"),
    ],
)
def test_syntax_error_reports_line_and_expected_token(text: str, line: int, wanted: str) -> None:
    (error,) = errors_of(text)
    assert error.startswith(f"f:{line}: ")
    assert wanted in error


def test_oversized_file_is_rejected() -> None:
    text = f"{MINIMAL}#".ljust(CONFIG_BYTES_MAX)
    assert not load(text, "f").warnings
    (error,) = errors_of(text + " ")
    assert error.startswith("f: file is too large")


def test_parser_matches_fence_virtd_syntax() -> None:
    root = parse_syntax('A.b@c[1]="x # no"; # yes\nq = "l" { B="1"; b = "2\n3"; } Q{}#end', "f")
    assert [(value.name, value.text) for value in root.values] == [("a.b@c[1]", "x # no")]
    assert [(child.name, child.label, child.location.line) for child in root.nodes] == [
        ("q", "l", 2), ("q", "", 3),
    ]  # fmt: skip
    assert [value.text for value in root.nodes[0].values] == ["1", "2\n3"]
    assert root.last("q") is root.nodes[1]


@given(st.text('ab{}=;"#\n\r 1', max_size=40))
def test_random_text_parses_or_raises_one_error(text: str) -> None:
    try:
        faults = [] if parse_syntax(text, "f").name == "" else ["a name"]
    except ConfigErrors as error:
        faults = error.errors
    assert len(faults) <= 1 and all(fault.startswith("f:") for fault in faults)


def test_last_duplicate_section_wins_with_warning() -> None:
    text = 'listeners { tcp { port = "1"; } } listeners { tcp { port="2"; port = "3"; } }'
    settings, warnings = load(f"{MINIMAL}\n{text}", "f")
    (listener,) = settings.listeners
    assert isinstance(listener, TcpSettings)
    assert (listener.port, listener.address) == (3, "127.0.0.1")
    assert warnings == [
        "f:2: listeners: section is overridden by the one on line 2",
        "f:2: listeners.tcp.port: set twice, on lines 2 and 2; the value on line 2 (3) wins",
    ]


def test_multiple_listeners_and_backends_are_loaded() -> None:
    settings, warnings = load(
        """
        fence_virtd { listener = "tcp, guests, serial"; backend = "libvirt, more"; }
        listeners {
            tcp { family = "IPv6"; hash = "SHA512"; }
            multicast = "guests" {
                address = "225.1.2.3"; callback_networks = "10.0.0.0/8, 192.0.2.1/24";
                callback_ports = "1229,40000-40009"; second_key_file = "/old";
            }
            serial { mode = "vmchannel"; path = "/run/guests/"; }
        }
        backends { libvirt { uri1 = "lxc:///"; uri = "qemu:///system"; }
                   qmp = "more" { path = "/run/qemu"; } }
        """,
        "f",
    )
    tcp, guests, serial = settings.listeners
    assert ["no groups are defined" in line for line in warnings] == [True]
    assert isinstance(tcp, TcpSettings) and (tcp.address, tcp.hash_type_min) == ("::1", 3)
    assert isinstance(guests, MulticastSettings) and guests.name == "guests"
    assert guests.callback_networks == (ip_network("10.0.0.0/8"), ip_network("192.0.2.0/24"))
    assert guests.callback_ports == (range(1229, 1230), range(40000, 40010))
    assert guests.key == KeySettings("", ("/etc/cluster/fence_xvm.key", "/old"))
    assert isinstance(serial, SerialSettings) and serial.mode == "vmchannel"
    assert [backend.locations for backend in settings.backends] == [
        ("qemu:///system", "lxc:///"), ("/run/qemu",),
    ]  # fmt: skip


@in_one_test(
    ("text", "error"),
    [
        ('fence_virtd { listener = "tcp"; }', "f:1: fence_virtd.backend: not set; allow"),
        ('fence_virtd { listener = "tpc"; backend = "null"; }',
         "f:1: fence_virtd.listener: found tpc; allowed: multicast, tcp, vsock, serial, or"),
        (MINIMAL + 'listeners { tcp { port = "0"; } }',
         "f:1: listeners.tcp.port: found 0; allowed: 1..65535"),
        (MINIMAL + 'listeners { tcp { address = "225.0.0.12"; } }', "a unicast address"),
        (MINIMAL + 'listeners { tcp { hash = "none"; } }', "together with insecure"),
        (MINIMAL + 'keys { key { key_file = "x"; } }', "found no label"),
        (MINIMAL + 'keys { key = "a" { } }', "keys.key.key_file: not set"),
        (MINIMAL + 'groups { group { key = "a"; } }', "found a; allowed: the label of a section"),
        (MINIMAL + 'groups { group { ip = "1/2"; } }', "allowed: a network such as"),
        (MINIMAL.replace("tcp", "multicast")
         + 'listeners { multicast { callback_ports = "9-1"; } }', "found 9-1; allowed: ports and"),
        (MINIMAL.replace("tcp", "multicast")
         + 'listeners { multicast { callback_networks = "lan"; } }', "found lan; allowed: comma-"),
        (MINIMAL.replace("tcp", "multicast")
         + f'listeners {{ multicast {{ callback_ports = "{"9" * 5_000}"; }} }}', "allowed: ports"),
        (MINIMAL.replace("null", "qmp"), "backends.qmp.path: not set"),
        (MINIMAL + 'logging { debug = "maybe"; }', "logging.debug: found maybe; allowed: "),
        (MINIMAL.replace("tcp", "tcp,a") + 'listeners { tcp = "a" { key_file = "x"; } }',
         "a listens on the same address as tcp; use one listener, with second_key_file"),
    ],
)  # fmt: skip
def test_invalid_value_reports_allowed_values(text: str, error: str) -> None:
    assert any(error in line for line in errors_of(text))


def test_unknown_names_produce_warnings() -> None:
    text = MINIMAL + '\nlisteners { tcp { prot = "1"; } spc { } }\nx = "1";\nbackend { null { } }'
    warnings = load(text, "f").warnings
    assert warnings == [
        "f:2: listeners.spc: unknown section is ignored",
        "f:4: backend: unknown section is ignored; did you mean backends?",
        "f:3: x: unknown key is ignored",
        "f:2: listeners.tcp.prot: unknown key is ignored; did you mean port?",
    ]


def test_unknown_key_or_group_section_grants_nothing() -> None:
    text = 'keys { secret = "a" { key_file = "x"; } } groups { team { ip = "5"; uuid = "web"; } }'
    settings, warnings = load(MINIMAL + text + 'listeners { tcp { key_file = "y"; } }', "f")
    assert (settings.keys, settings.groups) == ((), ())
    assert warnings == [
        "f:1: keys.secret: unknown section is ignored",
        "f:1: groups.team: unknown section is ignored",
    ]


GROUP = 'group { ip = "192.0.2.1"; uuid = "web"; }'
MULTICAST = MINIMAL.replace('"tcp"', '"multicast"') + "listeners { multicast { KEY } }"


@in_one_test(
    ("text", "risk"),
    [
        (MINIMAL + f"groupz {{ {GROUP} }}", "could fence any VM"),
        (MINIMAL + f"\ufeffgroups {{ {GROUP} }}", "could fence any VM"),
        (MINIMAL + GROUP, "could fence any VM"),
        (MINIMAL + f"keys {{ groups {{ {GROUP} }} }}", "could fence any VM"),
        (MINIMAL + f"groups {{ {GROUP} }} groups {{ }}", "could fence any VM"),
        (MINIMAL + 'groups { ip = "192.0.2.1"; uuid = "web"; }', "could fence any VM"),
        (MINIMAL + 'clsuter { hosts = "2"; }', "without asking the others"),
        (MINIMAL + "keys { cluster { } }", "without asking the others"),
        (MINIMAL + 'listeners { tcp { keyfile = "/db.key"; } }', "fence_xvm.key could fence"),
        (MINIMAL + 'listener { tcp { key_file = "/db.key"; } }', "fence_xvm.key could fence"),
        (MINIMAL + 'listeners { tcp { key_file = "/db.key"; } tcp { } }', "fence_xvm.key could"),
        (MINIMAL + 'listeners { tcp { key_file = "/k"; } } listeners { }', "fence_xvm.key could"),
        (MULTICAST.replace("KEY", 'interfaces = "virbr0";'), "on all interfaces"),
        (MULTICAST.replace("KEY", 'callback_network = "192.0.2.0/24";'), "any of its networks"),
        (MULTICAST.replace("KEY", 'callback_port = "1229";'), "any port"),
        (MINIMAL.replace('"tcp"', '"serial"') + 'listeners { serial { pathh = "/s"; } }', "socket"),
        (MINIMAL.replace("{", '{ single_host = "no"; single_host = "yes";', 1), "another value"),
    ],
)
def test_ignored_restriction_is_an_error(text: str, risk: str) -> None:
    assert risk in errors_of(text)[0]


@in_one_test(
    "text",
    [
        "groups { }",
        f"groupz {{ {GROUP} }} groups {{ {GROUP} }}",
        'listeners { multicast { key_file = "/db.key"; interface = "virbr0"; } }',
        'listeners { tcp { keyfile = "/etc/cluster/fence_xvm.key"; } }',
    ],
)
def test_ignored_part_that_changes_nothing_is_accepted(text: str) -> None:
    assert load(MINIMAL + text, "f").settings.listeners


def test_byte_order_mark_hides_no_section() -> None:
    text = f"groups {{ {GROUP} }} {MINIMAL}"
    assert load(decode_text(text.encode("utf-8-sig")), "f") == load(text, "f")
    assert "UTF-8" in errors_of(text.encode("utf-16").decode(errors="surrogateescape"))[0]


def test_too_many_keys_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(configuration, "FENCING_KEYS_MAX", 2)
    keys = [f'key = "{name}" {{ key_file = "x"; }}' for name in "abc"]
    assert len(load(f"{MINIMAL} keys {{ {' '.join(keys[:2])} }}", "f").settings.keys) == 2
    errors = errors_of(f"{MINIMAL} keys {{ {' '.join(keys)} }}")
    assert errors == ["f:1: keys: found 3 keys; allowed: at most 2"]


def test_invalid_group_address_produces_warning() -> None:
    daemon = 'fence_virtd {{ listener = "tcp"; backend = "null"; }}'
    text = f'{daemon} groups {{{{ group {{{{ ip = "{{}}"; }}}} }}}}'
    for good in ("192.0.2.1", "fd77::1", "7"):
        assert not load(text.format(good), "f").warnings
    (warning,) = load(text.format("300.1.1.1"), "f").warnings
    assert warning.startswith("f:1: groups.group.ip: 300.1.1.1 is not an IP address")


def test_serial_listener_without_groups_produces_warning() -> None:
    text = 'fence_virtd { listener = "serial"; backend = "null"; }'
    (warning,) = load(text, "f").warnings
    assert "any VM with such a device can fence all others" in warning
    assert not load(f'{text} groups {{ group {{ uuid = "web"; }} }}', "f").warnings


def test_logging_section_uses_unisonod_keys() -> None:
    text = (
        MINIMAL + 'logging { to_syslog = "no"; logger_subsys { subsys = "FENCE"; debug = "on"; } }'
    )
    logging = load(text, "f").settings.logging
    assert not logging.to_syslog
    assert [(subsystem.subsystem, subsystem.debug) for subsystem in logging.subsystems] == [
        ("FENCE", "on")
    ]
    assert load(MINIMAL.replace("}", 'debug = "9"; }'), "f").settings.logging.debug == "on"


def test_per_vm_keys_disable_default_shared_key() -> None:
    own = 'keys { key = "web1" { key_file = "/web1"; second_key_file = "/web1.old"; } }'
    settings = load(MINIMAL + own, "f").settings
    assert settings.keys == (KeySettings("web1", ("/web1", "/web1.old")),)
    assert settings.listeners[0].key is None  # type: ignore[attr-defined]  # TcpSettings
    named = load(MINIMAL + own + 'listeners { tcp { key_file = "/all"; } }', "f").settings
    assert named.listeners[0].key == KeySettings("", ("/all",))  # type: ignore[attr-defined]  # TcpSettings


def test_cpg_backend_defaults_to_uri_of_libvirt_section() -> None:
    text = """fence_virtd { listener = "multicast"; backend = "cpg"; wait_for_init = "yes"; }
    backends { libvirt { uri = "qemu:///system"; } }"""
    assert load(text, "f").settings.backends[0].locations == ("qemu:///system",)


@pytest.mark.parametrize(
    ("table", "kind", "error"),
    [("BACKENDS", "backend", KeyError), ("LISTENERS", "listener", AssertionError)],
)
def test_kind_without_code_is_not_taken_for_another(
    table: str, kind: str, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A kind that only the schema knows must become neither the null backend nor multicast."""
    chosen = {"listener": "multicast", "backend": "null"}
    monkeypatch.setitem(SECTIONS, f"{kind}s.xen", SECTIONS[f"{kind}s.{chosen[kind]}"])
    keys = " ".join(f'{key} = "{value}";' for key, value in (chosen | {kind: "xen"}).items())
    text = f"fence_virtd {{ {keys} }}"
    with pytest.raises(ConfigErrors, match="found xen; allowed: "):
        load(text, "f")
    monkeypatch.setattr(configuration, table, ("xen",))
    with pytest.raises(error, match="xen"):
        load(text, "f")
