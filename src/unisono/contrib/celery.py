"""A broker, a result backend and a scheduler for Celery. Install the extra `celery`."""

from kombu.transport import TRANSPORT_ALIASES

from unisono.contrib._celery.backend import Backend
from unisono.contrib._celery.beat import Scheduler
from unisono.contrib._celery.transport import Transport

__all__ = ["Backend", "Scheduler", "Transport"]

# kombu has no entry points, and some of Celery's commands ignore `broker_transport`.
TRANSPORT_ALIASES["unisono"] = f"{__name__}:Transport"
