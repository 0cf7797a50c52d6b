"""Wire format of the AIS services: requests, results, notifications and replicated operations.

`records` encodes records as MessagePack, `objects` defines principals and policies, and `messages`
assigns the message numbers. `clm`, `ckpt`, `evt`, `msg` and `lck` define the messages of each
service. Clients import this package, so it must not import any state machine.
"""
