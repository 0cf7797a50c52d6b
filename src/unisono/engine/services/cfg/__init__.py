"""The CFG service: administrative commands and cluster-wide configuration reload."""

from unisono.engine.services.cfg.service import Cfg

__all__ = ["Cfg"]
