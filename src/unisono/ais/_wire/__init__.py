"""AIS records: what programs ask of the AIS services, what they are told, and what is replicated.

Interface:   `records` has the encoding, by type; `identity` callers and policies; `requests` the
             table of all requests; `clm`, `ckpt`, `evt`, `msg`, `lck` the values of each service.
Invariants:  a program that uses the services loads these modules and no state machine.
"""
