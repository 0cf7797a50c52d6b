"""The wire format of UST/1, which is specific to Unisono.

Integers are big-endian, and every length is validated before use. These modules only parse;
authentication is left to the caller.
"""
