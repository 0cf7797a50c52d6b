"""Replicated objects under the workloads of an application. See bench/README.md."""
