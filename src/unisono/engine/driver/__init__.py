"""The code that runs a ring member on an event loop.

`NodeDriver` and `Network` connect the sans-I/O node core to timers, sockets and keys, like
Corosync's exec/main.c and exec/totemnet.c. The daemon and embedded members share this code, so it
neither serves other processes nor exits the process.
"""
