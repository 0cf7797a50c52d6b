"""The quorum service, through which clients query and track the quorum state."""

from unisono.engine.services.quorum.service import Quorum

__all__ = ["Quorum"]
