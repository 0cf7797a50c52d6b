"""A broker, a result backend, a scheduler and a loader for Celery."""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports
from unisono._base.optional import importing

with importing("celery"):
    from unisono.contrib._celery.backend import Backend
    from unisono.contrib._celery.loader import Loader
    from unisono.contrib._celery.transport import Transport

if TYPE_CHECKING:
    from unisono.contrib._celery.beat import Scheduler
else:  # a producer has no use for the scheduler, which imports much of Celery
    __getattr__, __dir__ = lazy_exports(globals(), {"unisono.contrib._celery.beat": ("Scheduler",)})

__all__ = ["Backend", "Loader", "Scheduler", "Transport"]
