"""A fuzzer that speaks to the real sockets of the real programs.

Each conversation is valid, apart from a few mutated messages or a stretch of garbage. A run fails
if the program exits, logs an unexpected exception, keeps a connection open after the client has
hung up, or no longer serves a good client. The seed fixes the mutations, but not keys or timing.
"""

from collections import Counter
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

from tests.system.listeners import listeners
from tests.system.listeners.listeners import TROUBLE, Listener, Start
from tests.system.listeners.mutations import mutate

CONVERSATIONS: Final = 100
"""The default number for each listener."""
PAUSE_SECONDS: Final = 0.002
"""How long to wait for a reply, so that the next message usually arrives in a separate read."""
TRANSPORTS: Final = (
    "",
    "transport: knet\ncrypto_cipher: aes256\ncrypto_hash: sha256",
    "transport: knet\ncrypto_cipher: none\ncrypto_hash: none",
    "transport: udpu\ncrypto_cipher: none\ncrypto_hash: none",
)


def generate(listener: Listener, random: Random) -> list[bytes]:
    """Return the messages of one conversation."""
    script = listener.script(random)
    for _ in range(random.choice((1, 1, 1, 2, 4))):
        index, choice = random.randrange(len(script)), random.random()
        if choice < 0.05:
            script[index] = random.randbytes(random.choice((1, 8, 200, 20_000)))
        elif choice < 0.15:
            script[index:index] = [random.choice(script)] * random.choice((1, 20))
        elif choice < 0.25:  # a valid header that covers only a part of the message
            cut = random.choice((listener.body_offset - 2, random.randrange(64)))
            script[index] = listener.repair(script[index][:cut]) + script[index][cut:]
        else:
            mutated = mutate(script[index], listener.body_offset, random)
            script[index] = listener.repair(mutated) if choice < 0.9 else mutated
    return [*filter(listener.is_harmless, script)]


def converse(listener: Listener, random: Random) -> bool:
    """Hold one conversation, and return True if the program has responded."""
    script, is_paced = generate(listener, random), random.random() < 0.5
    is_answered = False
    with closing(listener.connect()) as channel:
        for number, message in enumerate(script, 1):
            channel.send(message)
            if is_paced or number == len(script):
                is_answered |= bool(channel.receive(PAUSE_SECONDS))
        channel.hang_up()
        return bool(channel.wait_closed()) or is_answered


def attack(start: Start, seed: int, conversations: int = CONVERSATIONS) -> Counter[str]:
    """Fuzz all listeners of a program, and return the number of responses from each."""
    answers = Counter[str]()
    with TemporaryDirectory(prefix="unisono-") as directory:
        try:
            with start(Path(directory)) as program:
                for name, listener in program.listeners.items():
                    for number in range(conversations * listener.weight):
                        answers[name] += converse(listener, Random(f"{seed} {name} {number}"))
                    program.serve_good_client()
            assert program.process.returncode == 0
            assert not TROUBLE.search(program.log.read_text(errors="replace"))
        except Exception as error:
            error.add_note(f"Responses so far: {dict(answers)}")
            for log in Path(directory).glob("*.log"):
                text = log.read_text(errors="replace")
                first = trouble.start() if (trouble := TROUBLE.search(text)) else len(text)
                error.add_note(f"{log.name}:\n{text[max(first - 1_000, 0) : first + 5_000]}")
            raise
    return answers


def unisonod(seed: int, conversations: int = CONVERSATIONS) -> Counter[str]:
    """Fuzz the daemon. Eight consecutive seeds cover each kind of IPC on each transport."""
    ipc_type, transport = ("shm", "socket")[seed % 2], TRANSPORTS[seed // 2 % len(TRANSPORTS)]
    start = partial(listeners.unisonod, ipc_type=ipc_type, transport=transport, nodes=2)
    return attack(start, seed, conversations)


member: Final = partial(attack, listeners.member)
aisd: Final = partial(attack, listeners.aisd)
fenced: Final = partial(attack, listeners.fenced)
metrics: Final = partial(attack, partial(listeners.exporter, command="metrics"))
view: Final = partial(attack, partial(listeners.exporter, command="view"))
