"""Encoding and decoding of blackbox dumps.

This covers version 1 of Unisono's ring buffer and dump formats, and libqb's dump format in version
2 and its predecessor (lib/log_blackbox.c, lib/ringbuffer.c and lib/log_format.c).

Decoders never trust an index or length found in a dump. They return the valid parts along with a
report of the damage, and raise WireError only if the dump is unreadable as a whole.
"""
