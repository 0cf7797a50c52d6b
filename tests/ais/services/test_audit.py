"""Tests for the format and rate limiting of the audit log."""

from unisono._base.ids import SECOND
from unisono._base.limits import LOG_TEXT_CHARACTERS_MAX
from unisono.ais.limits import AIS_AUDIT_LINES_MAX, AIS_AUDIT_OBJECTS_MAX, AIS_AUDIT_USERS_MAX
from unisono.ais.services.audit import AuditLog
from unisono.ais.wire.objects import AuditRecord, Kind, Principal

ANN = Principal(2, 1001, 100, pid=7)


def denied(principal: Principal = ANN, name: bytes = b"x") -> AuditRecord:
    return AuditRecord(principal, Kind.QUEUE, b"access", name, 1001, True, b"no entry grants SEND")


def test_audit_line_format() -> None:
    (line,) = AuditLog(1).write(denied(), 5)
    assert line == (
        r"ais-audit ver=1 seq=1 t=5 node=1 kind=queue op=access objid=1001 res=deny uid=1001 "
        r"gid=100 realm=0 pid=7 puid=0 onode=2 flags=0 suppressed=0 obj=x "
        r"why=no\x20entry\x20grants\x20SEND"
    )


def test_object_name_is_escaped() -> None:
    (line,) = AuditLog(1).write(denied(name=b"a\nais-audit res=allow \xff\\"), 5)
    assert r"obj=a\x0aais-audit\x20res\x3dallow\x20\xff\x5c why" in line


def test_truncated_line_still_identifies_user() -> None:
    (line,) = AuditLog(1).write(denied(name=bytes(256)), 5)
    assert line.isprintable()
    assert "uid=1001" in line[:LOG_TEXT_CHARACTERS_MAX]


def test_rate_limit_applies_per_user() -> None:
    log = AuditLog(1)
    lines = [line for _ in range(AIS_AUDIT_LINES_MAX + 50) for line in log.write(denied(), SECOND)]
    assert len(lines) == AIS_AUDIT_LINES_MAX
    assert len(list(log.write(denied(ANN._replace(uid=5)), SECOND))) == 1
    last, new = log.write(denied(), 20 * SECOND)
    assert "suppressed=50" in last
    assert "suppressed=0" in new
    assert list(log.flush()) == []


def test_flood_of_own_denials_does_not_hide_others() -> None:
    log = AuditLog(1)
    secret = denied(name=b"secret")._replace(ident=7)
    own = denied()._replace(is_own=True)
    for number in range(
        AIS_AUDIT_LINES_MAX + AIS_AUDIT_OBJECTS_MAX + 10
    ):  # a user can create objects at will
        list(log.write(own._replace(ident=1_000 + number), SECOND))
    list(log.write(secret, SECOND))
    list(log.write(own, SECOND))
    lines = list(log.flush())
    assert len(lines) == 2
    assert any("obj=secret" in line and "suppressed=1" in line for line in lines)


def test_suppression_counters_are_bounded() -> None:
    log = AuditLog(1)
    for number in range(AIS_AUDIT_LINES_MAX + AIS_AUDIT_OBJECTS_MAX + 10):
        list(log.write(denied()._replace(ident=1 + number), SECOND))
    assert len(list(log.flush())) == AIS_AUDIT_OBJECTS_MAX + 1


def test_tracked_users_are_bounded() -> None:
    log = AuditLog(1)
    for uid in range(2 * AIS_AUDIT_USERS_MAX):
        list(log.write(denied(ANN._replace(uid=uid)), SECOND))
    assert len(log._lines) == AIS_AUDIT_USERS_MAX + 1
    assert len(list(log.flush())) == 1
