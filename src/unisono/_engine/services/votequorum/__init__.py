"""VOTEQUORUM: votes of the nodes, and the quorum.

Interface:   the service; below it `state` (votes and verdicts of one node), `calculation`, `device`
             (quorum device), `orders` and `trackers` (requests of local clients).
"""

from unisono._engine.services.votequorum.service import PREFIX, Votequorum

__all__ = ["PREFIX", "Votequorum"]
