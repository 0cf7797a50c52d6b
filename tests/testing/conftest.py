"""Re-export the plugin's fixture and seed hook; only a top-level conftest may add its options."""

from unisono.testing.plugin import cluster, pytest_generate_tests

__all__ = ["cluster", "pytest_generate_tests"]
