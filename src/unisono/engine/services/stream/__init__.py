"""The stream service: Unisono's batched client protocol, sharing process groups with libcpg."""

from unisono.engine.services.stream.service import Stream

__all__ = ["Stream"]
