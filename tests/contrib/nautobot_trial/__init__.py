"""Runs Nautobot under uWSGI and Celery while its store and its workers are killed."""
