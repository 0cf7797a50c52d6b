"""The audit log."""

from unisono._base.ids import SECOND
from unisono._runtime.limits import LOG_TEXT_CHARACTERS_MAX
from unisono.ais._limits import AIS_AUDIT_LINES_MAX, AIS_AUDIT_OBJECTS_MAX, AIS_AUDIT_USERS_MAX
from unisono.ais._services.audit import AuditLog
from unisono.ais._wire.identity import Principal
from unisono.ais._wire.objects import AuditRecord, Kind

ANN = Principal(2, 1001, 100, pid=7)


def denied(principal: Principal = ANN, name: bytes = b"x") -> AuditRecord:
    return AuditRecord(principal, Kind.QUEUE, b"access", name, 1001, True, b"no entry grants SEND")


def test_line_always_says_who_did_what() -> None:
    (line,) = AuditLog(1).write(denied(), 5)
    assert line == (
        r"ais-audit ver=1 seq=1 t=5 node=1 kind=queue op=access objid=1001 res=deny uid=1001 "
        r"gid=100 realm=0 pid=7 puid=0 onode=2 flags=0 suppressed=0 obj=x "
        r"why=no\x20entry\x20grants\x20SEND"
    )


def test_name_when_it_looks_like_another_line_then_stays_a_name() -> None:
    (line,) = AuditLog(1).write(denied(name=b"a\nais-audit res=allow \xff\\"), 5)
    assert r"obj=a\x0aais-audit\x20res\x3dallow\x20\xff\x5c why" in line


def test_name_when_it_is_very_long_then_a_line_that_is_cut_still_says_who() -> None:
    (line,) = AuditLog(1).write(denied(name=bytes(256)), 5)
    assert line.isprintable()
    assert "uid=1001" in line[:LOG_TEXT_CHARACTERS_MAX]


def test_lines_when_one_user_makes_many_then_counted_and_others_are_written() -> None:
    log = AuditLog(1)
    lines = [line for _ in range(AIS_AUDIT_LINES_MAX + 50) for line in log.write(denied(), SECOND)]
    assert len(lines) == AIS_AUDIT_LINES_MAX
    assert len(list(log.write(denied(ANN._replace(uid=5)), SECOND))) == 1
    last, new = log.write(denied(), 20 * SECOND)
    assert "suppressed=50" in last
    assert "suppressed=0" in new
    assert list(log.flush()) == []


def test_denial_when_its_user_makes_many_others_then_still_told() -> None:
    log = AuditLog(1)
    secret = denied(name=b"secret")._replace(ident=7)
    own = denied()._replace(is_own=True)
    for number in range(2 * AIS_AUDIT_OBJECTS_MAX):  # he can make and remove as many as he likes
        list(log.write(own._replace(ident=1_000 + number), SECOND))
    list(log.write(secret, SECOND))
    list(log.write(own, SECOND))
    lines = list(log.flush())
    assert len(lines) == 2
    assert any("obj=secret" in line and "suppressed=1" in line for line in lines)


def test_objects_when_very_many_are_denied_then_bounded() -> None:
    log = AuditLog(1)
    for number in range(2 * AIS_AUDIT_OBJECTS_MAX):
        list(log.write(denied()._replace(ident=1 + number), SECOND))
    assert len(list(log.flush())) == AIS_AUDIT_OBJECTS_MAX + 1


def test_users_when_there_are_very_many_then_bounded() -> None:
    log = AuditLog(1)
    for uid in range(2 * AIS_AUDIT_USERS_MAX):
        list(log.write(denied(ANN._replace(uid=uid)), SECOND))
    assert len(log._lines) == AIS_AUDIT_USERS_MAX + 1
    assert len(list(log.flush())) == 1
