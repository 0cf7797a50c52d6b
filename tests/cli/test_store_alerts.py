"""Tests of the packaged alerting rules, with Debian's Prometheus."""

import json
import re
import shutil
import subprocess
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest

from tests.cli.monitored_store import run_store
from tests.cli.scrapes import NAMES
from tests.rigs.processes.programs import running
from tests.store.embedded.cluster import unique_addresses

ROOT = Path(__file__).resolve().parents[2]
RULES = ROOT / "packaging" / "prometheus" / "alerts.yml"
RULE_TESTS = Path(__file__).with_name("alerts_test.yml")
SECONDS_MAX = 300


def program(name: str) -> str:
    return shutil.which(name) or pytest.skip("needs Debian's prometheus: `make setup` installs it")


def test_every_alert_has_a_test_and_is_documented() -> None:
    alerts = set(re.findall(r"alert: (\w+)", RULES.read_text()))
    assert alerts == set(re.findall(r"- alertname: (\w+)", RULE_TESTS.read_text()))
    page = (ROOT / "docs" / "reference" / "alerts.md").read_text()
    assert alerts == set(re.findall(r"`(Unisono\w+)`", page))


@pytest.mark.long
def test_rules_pass_promtool() -> None:
    subprocess.run([program("promtool"), "test", "rules", RULE_TESTS], check=True)


@pytest.mark.long
def test_rules_use_only_what_is_exported(tmp_path: Path) -> None:
    """`test_metrics.py` checks that a real ring exports all metrics that are defined for it."""
    with run_store(tmp_path, 1) as store, store.connect() as client, client.lock("job"):
        page = store.scrape()
    for name, selector in re.findall(r"(unisono_\w+)(?:\{(.*?)\})?", RULES.read_text()):
        family = NAMES[name.removesuffix("_bucket")]
        matchers = re.findall(r'(\w+)=~?"(.*?)"', selector)
        assert {label for label, _ in matchers} <= set(family.labels)
        if name.startswith("unisono_store_"):
            assert re.search(rf"(?m)^{name}\b", page), name
            for label, values in matchers:
                assert all(f'{name}{{{label}="{each}"}}' in page for each in values.split("|"))
    subprocess.run([program("promtool"), "check", "metrics"], input=page, text=True, check=True)


def await_series(address: str, query: str) -> list[dict[str, str]]:
    """Return the labels of a query's result, once there is one."""
    deadline = time.monotonic() + SECONDS_MAX
    while time.monotonic() < deadline:
        with suppress(ConnectionError), closing(HTTPConnection(address)) as connection:
            connection.request("GET", f"/api/v1/query?query={quote(query)}")
            response = connection.getresponse()
            if response.status == 200 and (result := json.load(response)["data"]["result"]):
                return [each["metric"] for each in result]
        time.sleep(0.5)
    pytest.fail(f"Prometheus has no result for {query}")


@pytest.mark.slow
def test_prometheus_alerts_on_a_killed_voter(tmp_path: Path) -> None:
    (address,) = unique_addresses(1)
    with run_store(tmp_path, 3) as store:
        targets = [urlsplit(each.info["probe"]).netloc for each in store.members.values()]
        configuration = {
            "global": {"scrape_interval": "5s", "evaluation_interval": "2s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "shop", "static_configs": [{"targets": targets}]}],
        }
        (tmp_path / "prometheus.yml").write_text(json.dumps(configuration))
        options = "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"
        arguments = program("prometheus"), *options, f"--web.listen-address={address}"
        with running(*arguments, cwd=tmp_path):
            quiet = 'absent(ALERTS{alertname=~"Unisono(VoterAbsent|MemberDown)"})'
            await_series(address, f"sum(unisono_store_voter_present) == 9 and {quiet}")
            store.kill(2)
            firing = 'ALERTS{{alertname="{}", alertstate="firing"}}'.format
            (absent,) = await_series(address, firing("UnisonoVoterAbsent"))
            (down,) = await_series(address, firing("UnisonoMemberDown"))
    assert (absent["member"], down["instance"]) == (store.peers[2], targets[2])
