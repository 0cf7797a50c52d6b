"""The parts of the adapter for Celery."""
