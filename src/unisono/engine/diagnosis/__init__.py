"""The sans-I/O part of diagnosis: incident history, link matrix and time series.

A node only records what it observes. `unisono doctor` draws the conclusions.
"""

from unisono.engine.diagnosis.observer import Observer, Reading

__all__ = ["Observer", "Reading"]
