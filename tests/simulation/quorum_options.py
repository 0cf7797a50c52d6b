"""Random votequorum(5) options for a run.

Only combinations that the configuration loader accepts are generated.
"""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final

from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import QuorumSettings

PLAIN_CHANCE: Final = 0.4
"""The fraction of runs that use the default options."""
_TWO_NODES: Final = 2


def draw_quorum(random: Random, nodes: Sequence[NodeId]) -> QuorumSettings:
    """Choose quorum options. Most are only safe with wait_for_all, so it is usually set."""
    if random.random() < PLAIN_CHANCE:
        return QuorumSettings()
    wait_for_all = random.random() < 0.7
    breaks_ties = random.random() < 0.5 and (wait_for_all or len(nodes) % 2 == 0)
    downscale = random.random() < 0.2
    listed = tuple(random.sample(list(nodes), random.randint(1, len(nodes))))
    return QuorumSettings(
        two_node=not breaks_ties and len(nodes) == _TWO_NODES and random.random() < 0.5,
        wait_for_all=wait_for_all,
        last_man_standing=random.random() < 0.5,
        last_man_standing_window_ns=random.choice((100, 1_000, 10_000)) * MS,
        auto_tie_breaker=breaks_ties,
        auto_tie_breaker_node=random.choice(("lowest", "highest", listed)),
        allow_downscale=downscale,
        expected_votes_tracking=downscale or random.random() < 0.2,
    )


def with_options(settings: QuorumSettings, options: QuorumSettings) -> QuorumSettings:
    """Return `options` combined with the provider and votes from `settings`."""
    return replace(
        options,
        votequorum=settings.votequorum,
        expected_votes=settings.expected_votes,
        votes=settings.votes,
    )
