"""The observer's verdicts on hand-written reports."""

from tests.servers.guests.observer import Report, lost_lines, overlaps, parse


def test_incomplete_last_line_is_ignored() -> None:
    assert parse("job one a 0\njob tw") == [Report("job", "one", "a", "0")]


def test_handover_there_and_back_is_no_overlap() -> None:
    assert not overlaps(parse("job one a 0\njob one a 1\njob two b 0\njob one c 0\njob one c 1\n"))


def test_concurrent_writers_are_no_overlap() -> None:
    assert not overlaps(parse("job one a 0\nwriter two b 0\nwriter one c 0\nwriter two b 1\n"))


def test_old_run_that_keeps_reporting_is_one_overlap() -> None:
    reports = parse("job one a 0\njob two b 0\njob one a 1\njob two b 1\njob one a 2\n")
    assert overlaps(reports) == ["job still ran on one after it started on two"]


def test_two_runs_on_one_node_overlap() -> None:
    assert overlaps(parse("job one a 0\njob one b 0\njob one a 1\n"))


def test_missing_and_truncated_lines_are_lost() -> None:
    reports = parse("writer one a 0\nwriter two b 0\nwriter one a 10\n")
    assert lost_lines(reports, "writer one a 0\nwriter one a 1") == [
        "writer two b 0",
        "writer one a 10",
    ]


def test_unacknowledged_lines_may_be_stored() -> None:
    reports = parse("job one c 0\nwriter one a 0\n")
    assert not lost_lines(reports, "writer one a 0\nwriter one a 1\n")
