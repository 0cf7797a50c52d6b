"""The CPG service: closed process groups for libcpg and Unisono clients."""

from unisono._engine.services.cpg.service import Cpg

__all__ = ["Cpg"]
