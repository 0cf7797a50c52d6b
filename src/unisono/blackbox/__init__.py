"""The blackbox, which keeps a daemon's last events for the analysis of a failure.

A daemon records every event in shared memory, including those that it does not log. That memory is
dumped to disk on request, and by a separate process after a crash. This replaces libqb's blackbox,
whose dumps it also reads. `unisono blackbox` prints them.

Read these first:

* `recorder.py`: how an event is recorded.
* `dump.py`: the format of the memory and of a dump.
* `crash_dumper.py`: how a dump survives a crash, without relying on a PID.
"""
