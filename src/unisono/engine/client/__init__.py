"""The client library: the code that talks to a local daemon on behalf of an application.

It speaks the stream protocol to unisonod, and libqb IPC to unisonod or Corosync (compare Corosync's
lib/cpg.c). The protocol cores in this package do no I/O. The `aio` and `sync` subpackages drive
them and do all the waiting. The library preserves the order of messages and views, bounds all of
its buffers, and never imports the daemon.
"""
