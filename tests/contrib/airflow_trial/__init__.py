"""Runs Airflow with CeleryExecutor while its store and its workers are killed."""
