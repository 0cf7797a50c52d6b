"""Tests for loading, selecting and validating fault profiles."""

from random import Random

import pytest

from tests.simulation.fault_generators import GENERATORS
from tests.simulation.fault_profiles import (
    FaultProfileError,
    draw_fault_profile,
    load_fault_profiles,
    read_fault_profile,
)
from tests.simulation.workload import Workload
from tests.support.cases import in_one_test

GOOD = """
summary = "A test."
weight = 2
[cluster]
nodes = [1, 3]
token_ms = [200]
[window]
length_tokens = [2, 4]
faults = [0, 5]
[generators]
crash = 3
rain = 1
[messages]
safe_shares = [1]
[clients.verbs]
doze = 1
"""


def test_every_fault_generator_is_used_by_a_profile() -> None:
    profiles = load_fault_profiles()
    assert [profile.name for profile in profiles] == sorted(profile.name for profile in profiles)
    assert len(profiles) >= 10
    used = {name for profile in profiles for name, _ in profile.generators}
    assert used == set(GENERATORS)
    large = next(profile for profile in profiles if profile.name == "large")
    assert large.nodes == (16, 64)
    assert large.weight == 0


def test_profile_selection_is_weighted_and_deterministic() -> None:
    random = Random(1)
    drawn = [draw_fault_profile(random).name for _ in range(2_000)]
    random = Random(1)
    assert drawn == [draw_fault_profile(random).name for _ in range(2_000)]
    weights = {
        profile.name: profile.weight for profile in load_fault_profiles() if not profile.stack
    }
    assert set(drawn) == {name for name, weight in weights.items() if weight}
    fraction = drawn.count("crashes") / drawn.count("calm")
    assert fraction == pytest.approx(weights["crashes"] / weights["calm"], rel=0.5)


def test_naming_a_profile_consumes_the_same_randomness() -> None:
    one, two = Random(1), Random(1)
    assert draw_fault_profile(one, "large").name == "large"
    draw_fault_profile(two)
    assert one.random() == two.random()
    with pytest.raises(
        FaultProfileError, match="unknown profile 'mild': expected one of assault, byzantine, calm"
    ):
        draw_fault_profile(one, "mild")


def test_stack_specific_profiles_are_selected_for_their_stack() -> None:
    own = {profile.name for profile in load_fault_profiles() if profile.stack == "secure"}
    assert own == {"assault", "endurance", "keys", "links", "secure_attacks"}
    random = Random(1)
    drawn = [draw_fault_profile(random, stack="secure").name for _ in range(4_000)]
    assert own < set(drawn)
    assert "crashes" in drawn


def test_profile_is_parsed_with_defaults_for_missing_keys() -> None:
    profile = read_fault_profile("test", GOOD)
    assert (profile.nodes, profile.token_ms, profile.faults) == ((1, 3), (200,), (0, 5))
    assert profile.generators == (("crash", 3), ("rain", 1))
    assert profile.workload.safe_shares == (1,)
    assert profile.workload.verbs == (("doze", 1),)
    assert profile.workload.bursts == Workload().bursts


@in_one_test(
    ("good", "bad", "text"),
    [
        (
            "weight = 2",
            "weight = -1",
            "test.toml: weight: expected an integer from 0 to 1000, got -1",
        ),
        ("weight = 2", "weight = true", "test.toml: weight: .* got True"),
        ("weight = 2", "", "test.toml: weight: .* got no value"),
        ("weight = 2", "heaviness = 2", "test.toml: weight: .* got no value"),
        ("weight = 2", "weight = 2\ncolour = 1", "test.toml: colour: unknown key; .* cluster, "),
        ("weight = 2", "weight = ", "test.toml: "),
        ("[1, 3]", "[3, 1]", "test.toml: cluster.nodes: .* ascending order"),
        ("[1, 3]", "[1, 65]", "test.toml: cluster.nodes: .* from 1 to 64"),
        ("[1, 3]", "[1, 2, 3]", "test.toml: cluster.nodes: .* two integers"),
        ("[1, 3]", "[1, 2.0]", "test.toml: cluster.nodes"),
        ("[200]", "[]", "test.toml: cluster.token_ms"),
        ("[200]", "[20]", "test.toml: cluster.token_ms: .* from 100 to 10000"),
        ("rain = 1", "hail = 1", "test.toml: generators.hail: unknown key; expected one of part"),
        ("rain = 1", "rain = 0", "test.toml: generators.rain: .* from 1 .* got 0"),
        ("[1]", "[1.5]", "test.toml: messages.safe_shares: .* from 0.0 to 1.0"),
        ("[1]", "[1]\nnear_faults = 2", "test.toml: messages.near_faults: .* got 2"),
        ("[1]", "[1]\nsizes = ['huge']", "test.toml: messages.sizes: .* a list of word, line"),
        ("[1]", "[1]\nsize = 1", "test.toml: messages.size: unknown key; .* bursts, "),
        ("doze = 1", "sing = 1", "test.toml: clients.verbs.sing: unknown key; .* open, "),
        ("[window]", "window = 1\n[other]", "test.toml"),
        ('summary = "A test."', 'summary = ""', "test.toml: summary: expected a non-empty string"),
    ],
)
def test_invalid_profile_error_names_file_key_and_allowed_values(
    good: str, bad: str, text: str
) -> None:
    assert GOOD.count(good) == 1
    with pytest.raises(FaultProfileError, match=text):
        read_fault_profile("test", GOOD.replace(good, bad))
