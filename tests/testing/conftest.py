"""The plugin's fixtures and seed hook; only a top-level conftest may add its options."""

from unisono.testing.plugin import cluster, pytest_generate_tests, unisono_store

__all__ = ["cluster", "pytest_generate_tests", "unisono_store"]
