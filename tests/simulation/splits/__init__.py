"""Runs that try to make two sides of a cluster quorate, or none.

`plan` generates the steps, `testbed` executes them, and `run` decides what is promised meanwhile.
"""
