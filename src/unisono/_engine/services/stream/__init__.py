"""Our own clients, with batches, on the same groups as those of libcpg."""

from unisono._engine.services.stream.service import Stream

__all__ = ["Stream"]
