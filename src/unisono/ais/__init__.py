"""The SA Forum AIS services: checkpoints, events, message queues, locks and membership.

`connect` returns an asyncio session with the local `unisono-aisd`. `ais.blocking` offers the same
API without `await`, and `ais.sa` offers the standard's function names for ported applications.

Every message and event carries its sender's credentials, as reported by the kernel on the sending
node. If the daemon is lost and the session cannot reconnect, all waiting calls raise
`ConnectionLost`.

Read these first:

* `client/aio/session.py`: the API that an application sees.
* `daemon/service.py`: how the daemon authenticates and serves its clients.
* `services/state.py`: the replicated state machine behind all objects.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
