"""Compression of messages, by the models of libknet.

Interface:   `compress`, `decompress`; `missing_package` says what has to be installed for a model.
Corosync:    libknet/compress.c and its modules.
Invariants:  a few bytes cannot become more than the largest message. Libraries are loaded when they
             are used: hardly any cluster compresses, and some are in packages of their own.
"""

from collections.abc import Callable
from importlib import import_module
from typing import Any, Final, NamedTuple

from unisono._base.errors import UsageError, WireError
from unisono._base.limits import KNET_LZMA_BYTES_MAX, KNET_MESSAGE_BYTES_MAX
from unisono._base.ring_interface import Buffer


class _Model(NamedTuple):
    """One library; both functions are given its module, the first the level as well."""

    number: int
    module: str
    compress: Callable[[Any, bytes, int], bytes]
    """Level 0 is the library's own."""
    decompress: Callable[[Any, Buffer], bytes]
    """Raises what it likes for damaged data; at most one byte more than the largest message."""
    levels: range = range(10)
    """Those that it takes."""


def _read(stream: Any, data: Buffer) -> bytes:
    """The content of one whole stream."""
    message: bytes = stream.decompress(data, KNET_MESSAGE_BYTES_MAX + 1)
    if not stream.eof and len(message) <= KNET_MESSAGE_BYTES_MAX:
        raise EOFError("cut short")
    return message


def _from_lz4(lz4: Any, data: Buffer) -> bytes:
    message: bytes = lz4.decompress(data, KNET_MESSAGE_BYTES_MAX + 1)
    return message


def _to_lz4(lz4: Any, message: bytes, level: int) -> bytes:
    shorter: bytes = lz4.compress(
        message, mode="fast", acceleration=max(level, 1), store_size=False
    )
    return shorter


def _to_lz4hc(lz4: Any, message: bytes, level: int) -> bytes:
    shorter: bytes = lz4.compress(
        message, mode="high_compression", compression=level, store_size=False
    )
    return shorter


def _from_zstd(zstandard: Any, data: Buffer) -> bytes:
    size = zstandard.get_frame_parameters(data).content_size
    if not 0 < size <= KNET_MESSAGE_BYTES_MAX:  # so much memory would be taken
        raise ValueError(f"{size} bytes")
    message: bytes = zstandard.ZstdDecompressor().decompress(data)
    return message


_MODELS: Final = {
    "zlib": _Model(
        1,
        "zlib",
        lambda zlib, message, level: zlib.compress(message, level or -1),
        lambda zlib, data: _read(zlib.decompressobj(), data),
        range(-1, 10),
    ),
    "lz4": _Model(2, "lz4.block", _to_lz4, _from_lz4),
    "lz4hc": _Model(3, "lz4.block", _to_lz4hc, _from_lz4, range(17)),
    "lzma": _Model(
        5,
        "lzma",
        lambda lzma, message, level: lzma.compress(
            message, check=lzma.CHECK_NONE, preset=level or None
        ),
        lambda lzma, data: _read(lzma.LZMADecompressor(lzma.FORMAT_XZ, KNET_LZMA_BYTES_MAX), data),
    ),
    "bzip2": _Model(
        6,
        "bz2",
        lambda bz2, message, level: bz2.compress(message, level or 9),
        lambda bz2, data: _read(bz2.BZ2Decompressor(), data),
    ),
    "zstd": _Model(
        7,
        "zstandard",
        lambda zstandard, message, level: zstandard.ZstdCompressor(level or 3).compress(message),
        _from_zstd,
        range(-7, 23),
    ),
}
MODELS: Final = {name: model.levels for name, model in _MODELS.items()}
"""What `totem.knet_compression_model` may name besides `none`, and the levels of each."""
_BY_NUMBER: Final = {model.number: name for name, model in _MODELS.items()}


def missing_package(model: str) -> str:
    """The Python package without which this model does not work here; empty when nothing lacks."""
    try:
        import_module(_MODELS[model].module)
    except ModuleNotFoundError:
        return _package(model)
    return ""


def _package(model: str) -> str:
    return _MODELS[model].module.partition(".")[0]


def compress(model: str, level: int, message: bytes) -> tuple[int, bytes]:
    """The model's number and a shorter message; 0 and the same one where it gets no shorter.

    UsageError when the model is unknown, or its package is not installed.
    """
    found = _MODELS.get(model)
    if found is None:
        raise UsageError(f"compression model {model}; allowed: {', '.join(MODELS)}")
    try:
        library = import_module(found.module)
    except ModuleNotFoundError as error:
        raise UsageError(f"compression model {model} needs package {_package(model)}") from error
    shorter = found.compress(library, message, level)
    return (found.number, shorter) if len(shorter) < len(message) else (0, message)


def decompress(number: int, data: Buffer) -> bytes:
    """The message; WireError."""
    model = _BY_NUMBER.get(number)
    if model is None:
        raise WireError(f"message compressed by model {number}; known: {', '.join(MODELS)}")
    found = _MODELS[model]
    try:
        message = found.decompress(import_module(found.module), data)
    except ModuleNotFoundError as error:
        raise WireError(f"message compressed by {model}; install {_package(model)}") from error
    except Exception as error:  # each library has errors of its own
        raise WireError(f"message compressed by {model}: {error}") from error
    if len(message) > KNET_MESSAGE_BYTES_MAX:
        raise WireError(f"message compressed by {model} is too long")
    return message
