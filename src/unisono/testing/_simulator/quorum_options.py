"""Quorum options: what a run's configuration says of votequorum(5), drawn from its seed.

Interface:   `draw_quorum` to the options of a plan, `with_options` puts them into the settings.
Invariants:  only what the configuration accepts: see config.quorum.
"""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final

from unisono._base.config.settings import QuorumSettings
from unisono._base.ids import MS, NodeId

PLAIN_CHANCE: Final = 0.4
"""Share of the runs without any option."""
_TWO_NODES: Final = 2


def draw_quorum(random: Random, nodes: Sequence[NodeId]) -> QuorumSettings:
    """Mostly with wait_for_all, which the others need in order to be safe."""
    if random.random() < PLAIN_CHANCE:
        return QuorumSettings()
    waits = random.random() < 0.7
    breaks_ties = random.random() < 0.5 and (waits or len(nodes) % 2 == 0)
    downscale = random.random() < 0.2
    listed = tuple(random.sample(list(nodes), random.randint(1, len(nodes))))
    return QuorumSettings(
        two_node=not breaks_ties and len(nodes) == _TWO_NODES and random.random() < 0.5,
        wait_for_all=waits,
        last_man_standing=random.random() < 0.5,
        last_man_standing_window_ns=random.choice((100, 1_000, 10_000)) * MS,
        auto_tie_breaker=breaks_ties,
        auto_tie_breaker_node=random.choice(("lowest", "highest", listed)),
        allow_downscale=downscale,
        expected_votes_tracking=downscale or random.random() < 0.2,
    )


def with_options(settings: QuorumSettings, options: QuorumSettings) -> QuorumSettings:
    """The options, with the provider and the votes of `settings`."""
    return replace(
        options,
        votequorum=settings.votequorum,
        expected_votes=settings.expected_votes,
        votes=settings.votes,
    )


def is_exclusive(options: QuorumSettings) -> bool:
    """Whether these options allow one quorate partition at a time.

    With two_node, fencing has to decide. Options that need fewer votes than a majority of all are
    safe only with wait_for_all, which keeps the others from a majority of their own.
    """
    can_shrink = options.last_man_standing or options.allow_downscale
    return not options.two_node and (options.wait_for_all or not can_shrink)


def counts_all(options: QuorumSettings) -> bool:
    """Whether only a majority of all votes is ever enough."""
    can_shrink = options.last_man_standing or options.allow_downscale
    return not (options.two_node or can_shrink or options.auto_tie_breaker)
