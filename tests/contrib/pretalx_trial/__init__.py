"""Runs pretalx under gunicorn and Celery while its store and its workers fail."""
