"""Tests for the parsing and validation of unisono-aisd.conf."""

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import ConfigError
from unisono.ais.services.configuration import load
from unisono.ais.services.policy import admits
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    LIMITS,
    Entry,
    Limit,
    Namespace,
    NodeRule,
    Principal,
    Quota,
    Right,
    Settings,
    Trust,
)

GOOD = """\
ais {
    version: 7
    admit: not uid=guest
    admit: gid=staff
    permissive: yes
}
namespace {
    prefix: shop/
    create: uid=ann node=2
    policy: open,read gid=staff
    policy: all owner
    hidden: yes
}
node {
    nodeid: 3
    realm: 1
    users: names
    trust: squash
}
quota {
    locks_per_user: 5
}
logging {
    debug: on
    logger_subsys {
        subsys: AUDIT
        logfile: /var/log/audit.log
    }
}
"""


class Accounts:
    def user(self, name: str) -> int | None:
        return {"ann": 1001, "guest": 1002}.get(name)

    def group(self, name: str) -> int | None:
        return {"staff": 50}.get(name)


def test_root_is_admitted_unless_an_entry_denies_it() -> None:
    root = Principal(1, 0, 0)
    for entry, is_admitted in (("gid=staff", True), ("not uid=0", False)):
        settings, _ = load(f"ais {{\n admit: {entry}\n}}", "x", Accounts())
        assert admits(settings.admitted, root, root) == is_admitted
        assert not admits(settings.admitted, Principal(1, 1001, 0), root)


def test_valid_configuration_is_parsed() -> None:
    settings, warnings = load(GOOD, "x", Accounts())
    assert settings.admitted == (Entry(0, uid=1002, denies=True), Entry(0, gid=50), Entry(0, uid=0))
    policy = Entry(Right.OPEN | Right.READ, gid=50), Entry(ALL_RIGHTS, is_owner=True)
    assert settings.common.namespaces == (
        Namespace(b"shop/", (Entry(0, uid=1001, node=2),), policy, True),
    )
    assert settings.common.limits[Quota.LOCKS] == Limit(5, LIMITS[Quota.LOCKS].total)
    assert (settings.common.version, settings.common.is_permissive) == (7, True)
    assert settings.rules == (NodeRule(3, 1, True, Trust.SQUASH),)
    assert settings.logging.debug == "on"
    assert settings.logging.subsystems[0].logfile == "/var/log/audit.log"
    assert warnings == []


def test_empty_configuration_has_defaults() -> None:
    settings, _ = load("", "x", Accounts())
    assert settings.admitted == (Entry(0, uid=0),)
    assert settings.common == Settings(version=1)
    assert not settings.allow_insecure_ring


@in_one_test(
    ("text", "error"),
    [
        ("ais {\n admit: uid=bob\n}", "x:2: ais.admit: found uid=bob: unknown user bob"),
        ("ais {\n admit: uid\n}", "x:2: ais.admit: found uid: invalid condition uid"),
        ("ais {\n admit: not\n}", "x:2: ais.admit: found not: the entry has no condition"),
        (
            "ais {\n admit: not user=ann\n}",
            "x:2: ais.admit: found not user=ann: admission is decided by",
        ),
        ("ais {\n version: 0\n}", "x:2: ais.version: found 0; allowed: 1..4294967295"),
        ("ais {\n versions: 1\n}", "x:2: ais.versions: unknown key; did you mean version?"),
        ("asi {\n}", "x:1: asi: unknown section; did you mean ais?"),
        ("abc: d", "x:1: abc: key outside of any section"),
        ("namespace {\n}", "x:1: namespace.prefix: found 0 bytes; allowed: 1..256"),
        ("namespace {\n prefix: a\n policy: fly everybody\n}", "x:3: namespace.policy: found fly"),
        (
            "namespace {\n prefix: a\n policy: read not user=ann\n}",
            "x:1: namespace.policy: entry 1 of the policy has no effect",
        ),
        ("node {\n trust: half\n}", "x:2: node.trust: found half; allowed: full, squash, deny"),
        ("node {\n}\nnode {\n}", "x:3: node.nodeid: duplicate section for node 0"),
        *(
            (f"namespace {{\n prefix: {prefix}\n}}", "x:2: namespace.prefix: found ")
            for prefix in ("a/ # b", "a/#b", '"a/"', "a/;", "a/*", "a/, b/", "a/\xa0", "\udce9/")
        ),
        (
            "namespace {\n prefix: a\n prefix: b\n}",
            "x:3: namespace.prefix: found b, but an",
        ),
        ("node {\n trust: deny\n trust: full\n}", "x:3: node.trust: found full, but an earlier"),
        ("ais {\n state_dir: /a # b\n}", "x:2: ais.state_dir: found /a # b; a comment must"),
        (
            "ais {\n admit: not uid=1 uid=2\n}",
            "x:2: ais.admit: found not uid=1 uid=2: uid is",
        ),
        ("namespace {\n prefix: a\n create: not user=a,b\n}", "x:3: namespace.create: found not"),
        ("namespace {\n prefix: \u201ca/\u201d\n}", "x:2: namespace.prefix: found "),
        ("# rules\rnamespace {\r prefix: a/\r}\r", "x:1: comment contains a carriage return"),
        ("ais {", "x:1: ais: section is never closed"),
    ],
)
def test_errors_name_line_key_and_allowed_values(text: str, error: str) -> None:
    with pytest.raises(ConfigError) as found:
        load(text, "x", Accounts())
    assert str(found.value).startswith(error)
