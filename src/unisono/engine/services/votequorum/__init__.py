"""The votequorum service, which decides whether a partition is quorate by counting votes.

`state` tracks the votes and applies the rules in `_base.quorum`, and `device` models the quorum
device. `commands` and `trackers` serve local clients, and `service` ties them to the ring.
"""

from unisono.engine.services.votequorum.service import PREFIX, Votequorum

__all__ = ["PREFIX", "Votequorum"]
