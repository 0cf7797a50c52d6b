"""Adapters that let other projects store their state in Unisono.

Each module needs its host project, which the extra of the same name installs, and uses only the
public blocking client.
"""
