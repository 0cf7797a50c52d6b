"""`unisono fence`: switches virtual machines for people, and finds out why fencing does not work.

Interface:   the same hosts and options as the agent's (`unisono._fencing.agent`).
Invariants:  an order is followed by a question: what is said of a machine was seen after it.
"""
