"""The error that AIS shares with the store. `lazy_loader` exports only from child modules."""

from unisono._base.errors import LeaseLost

__all__ = ["LeaseLost"]
