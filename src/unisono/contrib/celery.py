"""A broker, a result backend, a scheduler and a loader for Celery."""

from typing import TYPE_CHECKING

from unisono._base.optional import importing

with importing("celery"):
    from unisono.contrib._celery.backend import Backend
    from unisono.contrib._celery.loader import Loader
    from unisono.contrib._celery.transport import Transport

if TYPE_CHECKING:
    from unisono.contrib._celery.beat import Scheduler
else:  # a producer has no use for the scheduler, which imports much of Celery

    def __getattr__(name: str) -> object:
        if name != "Scheduler":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from unisono.contrib._celery.beat import Scheduler

        return Scheduler


__all__ = ["Backend", "Loader", "Scheduler", "Transport"]
