"""Version 1 of libknet's wire format, before encryption.

It is the same from kronosnet 1.25 to 1.35 (onwire.h, threads_tx.c, threads_rx.c). Every field is
range-checked, both when decoding and when encoding.
"""
