"""One-line descriptions of replication messages, for traces."""

from collections.abc import Iterable

from msgspec import structs

from unisono.replication.protocol import messages
from unisono.replication.protocol.configuration import Voter


def describe_message(data: bytes) -> str:
    """Return the type and the most telling fields of an encoded message."""
    message = messages.decode_message(data)
    return f"{type(message).__name__} {_describe_fields(message)}"


def _describe_fields(message: messages.Message) -> str:
    match message:
        case messages.Prepare():
            entries = [f"{entry.index}:{entry.data.decode()}" for entry in message.entries]
            return f"[{' '.join(entries)}] stored={message.stored} commit={message.commit}"
        case messages.DoViewChange():
            voters = " then ".join(_list_voters(each.voters) for each in message.configurations)
            return (
                f"member={message.member[:2].hex()} cluster={message.cluster[:2].hex()} "
                f"view={message.normal_view} head={message.head.index} commit={message.commit} "
                f"voters={voters}" + " damaged" * message.is_damaged
            )
        case messages.StartView(record=record):
            return (
                f"{record.number} after={message.position.index} donor={message.donor[0]} "
                f"primary={message.primary[0]} "
                f"participants={','.join(each.name for each in record.participants)} "
                f"voters={_list_voters(record.configuration.voters)}"
                + " forced" * record.is_forced
                + " alone" * bool(record.configuration.sole)
            )
        case messages.GetState():
            until = message.until.index if message.until else "commit"
            known = [position.index for position in message.known]
            return f"donor={message.donor[0]} known={known} until={until}"
        case messages.NewState():
            return f"{message.sequence} {message.part.name.lower()}"
        case _:
            fields = structs.asdict(message).items()
            return " ".join(f"{name}={each}" for name, each in fields if type(each) is not bytes)


def _list_voters(voters: Iterable[Voter]) -> str:
    return ",".join(f"{voter.name}/{voter.id[:2].hex()}" for voter in voters)
