"""Black boxes: what a blackbox leaves behind, as bytes and as entries that people read.

Interface:   our ring and dump formats, version 1; libqb's dumps, version 2 and the one before it.
Corosync:    libqb lib/log_blackbox.c, lib/ringbuffer.c, lib/log_format.c.
Invariants:  a reader answers with what is valid and says what is not; only what is no dump at all
             raises WireError.
Must not:    trusts an index or a length that it finds in a dump.
"""
