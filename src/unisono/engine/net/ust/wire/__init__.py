"""The wire format of the secure transport, which is specific to Unisono.

Integers are big-endian, and every length is validated before use. These modules only parse;
authentication is left to the caller.
"""
