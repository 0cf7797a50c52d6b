"""The parts of the adapter for Celery."""

from kombu.transport import TRANSPORT_ALIASES

# kombu has no entry points, and some of Celery's commands ignore `broker_transport`.
TRANSPORT_ALIASES["unisono"] = "unisono.contrib.celery:Transport"
