"""Negotiation of format levels, and the wording of a refusal."""

from unisono._base.levels import Levels, common, describe_mismatch


def test_common_level_is_the_highest_that_all_support() -> None:
    assert common([Levels(1, 3), Levels(2, 4), Levels(1, 5)]) == 3
    assert common([Levels(1, 2), Levels(3, 4)]) is None
    assert common([Levels(3, 2)]) is None
    assert common([]) is None


def test_mismatch_names_both_releases_and_both_ranges() -> None:
    text = describe_mismatch(
        "group protocol",
        "node 3",
        theirs=Levels(3, 4),
        ours=Levels(1, 2),
        their_release="0.9\n",
        our_release="0.2.0",
    )
    assert text == (
        "version mismatch: node 3 (release 0.9?) uses group protocol level 3 to 4, but this "
        "process (release 0.2.0) supports level 1 to 2. Upgrade this process as "
        "docs/how-to/upgrade.md describes"
    )


def test_mismatch_without_a_release_ends_with_the_remedy() -> None:
    text = describe_mismatch("format", "/x", theirs=Levels(2, 2), ours=Levels(1, 1), remedy="Go")
    assert "/x (unknown release) uses format level 2" in text
    assert text.endswith("supports level 1. Go")
