"""The standard checkpoint functions (CKPT) that need more than a single request."""

from collections.abc import Sequence
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.core import Refusal
from unisono.ais.client.values import encoded
from unisono.ais.limits import AIS_PARTS_MAX
from unisono.ais.sa.functions import standard_function
from unisono.ais.sa.handles import Handle, find
from unisono.ais.sa.service import ObjectHandle, find_object
from unisono.ais.wire import ckpt
from unisono.ais.wire.objects import END

_SYNCHRONIZED: Final = "saCkptCheckpointSynchronizeCallback"


class Iteration(Handle):
    """The sections that an iteration has yet to return."""

    def __init__(self, checkpoint: ObjectHandle, names: Sequence[bytes]) -> None:
        self.checkpoint = checkpoint
        self.names = list(names)
        super().__init__(checkpoint)


@standard_function("saCkptCheckpointSynchronizeAsync")
def synchronize(handle: int, invocation: int) -> None:
    """Synchronize the replicas and schedule the callback.

    Only the daemon can tell whether the call is valid. That check is all the work there is, since
    every replica applies every write in the same order.
    """
    checkpoint = find_object(handle, "Ckpt")
    service = checkpoint.service
    service.require_callback(_SYNCHRONIZED)
    service.ask(ckpt.Synchronize(checkpoint.number))
    service.schedule_callback(_SYNCHRONIZED, invocation, CsError.OK, owner=checkpoint)
    service.update_readiness()


def read_request(checkpoint: ObjectHandle, ranges: Sequence[Sequence[Any]]) -> ckpt.Read:
    """Return the request for a read, in which no size may exceed the maximum section size."""
    converted = tuple(ckpt.Range(encoded(name), *rest) for name, *rest in ranges)
    for index, each in enumerate(converted):
        if each.size != END and each.size > _section_bytes_max(checkpoint):
            raise Refusal(CsError.INVALID_PARAM, part=index)
    return ckpt.Read(checkpoint.number, converted)


def _section_bytes_max(checkpoint: ObjectHandle) -> int:
    if checkpoint.section_bytes_max is None:
        status = checkpoint.service.ask(ckpt.GetCheckpointStatus(checkpoint.number))
        checkpoint.section_bytes_max = int(status.attributes.section_bytes_max)
    return checkpoint.section_bytes_max


@standard_function("saCkptSectionIterationInitialize", "iteration")
def begin_iteration(handle: int, chosen: int, time: int = 0) -> int:
    """Start iterating over the sections that exist at the time of the call."""
    checkpoint = find_object(handle, "Ckpt")
    if chosen not in list(ckpt.SectionFilter):
        raise ClusterError(CsError.INVALID_PARAM)
    request = ckpt.Iterate(checkpoint.number, ckpt.SectionFilter(chosen), time)
    return Iteration(checkpoint, checkpoint.service.ask(request).sections).handle


@standard_function("saCkptSectionIterationNext", "section")
def next_section(handle: int) -> Any:
    """Return the next section that still exists. Fails with NO_SECTIONS at the end."""
    iteration = find(handle, Iteration)
    checkpoint, names = iteration.checkpoint, iteration.names
    while names:
        batch = tuple(names[:AIS_PARTS_MAX])
        try:
            section = checkpoint.service.ask(ckpt.NextSection(checkpoint.number, batch))
        except ClusterError as error:
            if error.code is not CsError.NO_SECTIONS:
                raise
            del names[: len(batch)]
            continue
        del names[: section.position + 1]
        return section
    raise ClusterError(CsError.NO_SECTIONS)


@standard_function("saCkptSectionIterationFinalize")
def end_iteration(handle: int) -> None:
    """Invalidate the iteration handle."""
    find(handle, Iteration).invalidate()
