"""Fencing: who may have which machine switched off, and what is certain about one that is.

Interface:   `backend`: what switches machines; `configuration`: fence_virt.conf to settings;
             `access`, `replays`, `rates`: what a request has to pass.
Invariants:  no answer says "off" of a machine of which that is not certain; a request is served
             once.
Corosync:    fence_virtd(8) and fence_virt.conf(5) of the fence-agents.
Must not:    open a socket or a file: `unisono._fencing.daemon` does.
"""
