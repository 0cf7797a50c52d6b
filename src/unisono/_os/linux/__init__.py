"""Thin wrappers around Linux system calls and the C library.

These modules contain no policy and do not log. Optional features, such as real-time priority or
locked memory, report a refusal through their return value, so that the caller can carry on without
them.
"""
