"""CFG: orders of administrators, and the reload of the configuration on all nodes."""

from unisono._engine.services.cfg.service import Cfg

__all__ = ["Cfg"]
