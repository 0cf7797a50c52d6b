"""CPG: closed process groups, for the clients of libcpg and for our own."""

from unisono._engine.services.cpg.service import Cpg

__all__ = ["Cpg"]
