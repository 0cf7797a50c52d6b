"""Prometheus metrics derived from the status of a daemon."""
