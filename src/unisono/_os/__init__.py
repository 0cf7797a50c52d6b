"""Wrappers of the operating system.

Only `linux` needs anything that is specific to Linux, so remote clients may import all the rest.
"""
