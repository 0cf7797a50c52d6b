"""The CPG service: closed process groups for libcpg and Unisono clients."""

from unisono.engine.services.cpg.service import Cpg

__all__ = ["Cpg"]
