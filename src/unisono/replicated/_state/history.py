"""The history of an object: an image and the steps that follow it.

The catalog turns log entries into steps without running any application code, so all members derive
the same steps, whether or not they have the object's class.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Self, TypeAlias

from msgspec import Struct, msgpack

from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._state.operations import Batch
from unisono.replicated._state.program import Parameter

DIGEST_BYTES: Final = 4
"""The size of the digest of one step's effects."""


class _Step(Struct, frozen=True, array_like=True, gc=False):
    position: int
    """The number of steps up to and including this one, not counting verdicts."""


class Calls(_Step, frozen=True, tag=1):
    """A batch of commands."""

    index: int
    token_base: int
    writer: ProcessId
    client: bytes
    batch: Batch
    is_full: bool = False
    """Whether the memory quota is used up."""
    is_vetted: bool = False
    """Whether a gateway has limited the number of calls. At level 1, each replica did so."""


class Departure(_Step, frozen=True, tag=2):
    """Some clients have left the cluster or closed the object."""

    index: int
    token_base: int
    remaining: tuple[bytes, ...]
    """The other clients that have sent commands to the object."""


class Enable(_Step, frozen=True, tag=3):
    """The commands that all holders have. Any other command is refused from here on."""

    commands: dict[str, tuple[Parameter, ...]]


class Verdict(_Step, frozen=True, tag=4):
    """The digests on which the holders have agreed, for the steps that end at `position`."""

    digests: bytes


class Fork(_Step, frozen=True, tag=5):
    """The state is now that of `client`, whose replay had other effects than were recorded."""

    client: bytes


Step: TypeAlias = Calls | Departure | Enable | Verdict | Fork

decode_step: Final = msgpack.Decoder(Step).decode


@dataclass(slots=True)
class History:
    """What is needed to rebuild a user-defined object, and to verify the result."""

    position: int
    """The position of the image."""
    read_image: Callable[[], Iterator[bytes]]
    steps: list[Step] = field(default_factory=list)
    reader: Any = None
    """The `ImageReader` from which mirrors download the image, once one has asked for it."""

    @classmethod
    def from_records(cls, position: int, records: Sequence[bytes]) -> Self:
        """Return a history that consists of an image."""
        return cls(position, partial(iter, records))

    def with_image(self, position: int, records: Sequence[bytes]) -> Self:
        """Return the history with a later image in place of the steps that it covers."""
        history = self.from_records(position, records)
        history.steps = [step for step in self.steps if step.position > position]
        return history
