"""Check compose.yaml against the programs that it starts, without Docker."""

from typing import Any

import pytest
import yaml

from tests.rigs.debian import ROOT
from unisono.store.commands.member.command import VARIABLE_PREFIX, parse

MEMBERS = ("one", "two", "three")


@pytest.fixture(scope="module")
def services() -> dict[str, Any]:
    return yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]


def mounts(service: dict[str, Any]) -> dict[str, str]:
    """Map the service's mount points to their volumes."""
    return {each.split(":")[1]: each.split(":")[0] for each in service["volumes"]}


def test_variables_are_options_of_the_member(services: dict[str, Any]) -> None:
    for name in MEMBERS:
        environment = services[name]["environment"]
        options = parse([], environment)
        for variable in environment:
            assert getattr(options, variable.removeprefix(VARIABLE_PREFIX).lower()), variable
        assert [peer.partition(":")[0] for peer in options.peers] == [*MEMBERS]
        volumes = {str(options.data_dir): name, str(options.key_file.parent): "key"}
        assert mounts(services[name]) == volumes


def test_application_gets_the_members_addresses_but_not_their_key(services: dict[str, Any]) -> None:
    (served,) = parse([], services["one"]["environment"]).serve
    url = "tls://" + ",".join(f"{name}:{served.rpartition(':')[2]}" for name in MEMBERS)
    for name in ("worker", "sender"):
        assert services[name]["environment"]["UNISONO_URL"] == url
        assert not {"key", *MEMBERS} & {*mounts(services[name]).values()}


def test_renewal_issues_what_the_application_reads(services: dict[str, Any]) -> None:
    renew, application = services["renew"], services["worker"]["environment"]
    assert renew["environment"]["UNISONO_URL"] == application["UNISONO_URL"]
    assert f"-o {application['UNISONO_CREDENTIALS']} --force" in renew["command"][-1]
    assert mounts(renew) == {f"/{each}": each for each in ("key", "credentials", *MEMBERS)}
    assert renew["restart"] == "unless-stopped"


def test_image_is_never_pulled(services: dict[str, Any]) -> None:
    """Anyone could publish an image under its name."""
    assert {service["pull_policy"] for service in services.values()} == {"never"}
