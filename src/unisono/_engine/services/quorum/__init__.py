"""QUORUM: whether this partition is quorate, for those who ask and those who track it."""

from unisono._engine.services.quorum.service import Quorum

__all__ = ["Quorum"]
