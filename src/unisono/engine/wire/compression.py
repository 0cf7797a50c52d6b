"""Message compression compatible with libknet (libknet/compress.c and its modules).

Decompressed output is bounded by the maximum message size, which defeats decompression bombs.
Libraries are imported on first use, because few clusters enable compression and some libraries are
optional dependencies.
"""

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any, Final, NamedTuple

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import Buffer
from unisono._base.limits import KNET_LZMA_BYTES_MAX, KNET_MESSAGE_BYTES_MAX
from unisono._base.optional import describe_missing


class _Model(NamedTuple):
    """A compression algorithm. Both functions take the imported module as their first argument."""

    number: int
    module: str
    compress: Callable[[Any, bytes, int], bytes]
    """The compression function. Level 0 selects the library's default."""
    decompress: Callable[[Any, Buffer], bytes]
    """The decompression function, which may raise any exception on corrupt data.

    It returns at most one byte more than the maximum message size.
    """
    levels: range = range(10)
    """The valid compression levels."""


def _decompress_stream(stream: Any, data: Buffer) -> bytes:
    """Decompress a complete stream, stopping one byte past the maximum message size."""
    message: bytes = stream.decompress(data, KNET_MESSAGE_BYTES_MAX + 1)
    if not stream.eof and len(message) <= KNET_MESSAGE_BYTES_MAX:
        raise EOFError("compressed stream is truncated")
    return message


def _decompress_lz4(lz4: Any, data: Buffer) -> bytes:
    message: bytes = lz4.decompress(data, KNET_MESSAGE_BYTES_MAX + 1)
    return message


def _compress_lz4(lz4: Any, message: bytes, level: int) -> bytes:
    compressed: bytes = lz4.compress(
        message, mode="fast", acceleration=max(level, 1), store_size=False
    )
    return compressed


def _compress_lz4hc(lz4: Any, message: bytes, level: int) -> bytes:
    compressed: bytes = lz4.compress(
        message, mode="high_compression", compression=level, store_size=False
    )
    return compressed


def _decompress_zstd(zstandard: Any, data: Buffer) -> bytes:
    size = zstandard.get_frame_parameters(data).content_size
    if not 0 < size <= KNET_MESSAGE_BYTES_MAX:  # the library allocates this size up front
        raise ValueError(
            f"invalid content size {size}: expected 1 to {KNET_MESSAGE_BYTES_MAX} bytes"
        )
    message: bytes = zstandard.ZstdDecompressor().decompress(data)
    return message


_MODELS: Final = {
    "zlib": _Model(
        1,
        "zlib",
        lambda zlib, message, level: zlib.compress(message, level or -1),
        lambda zlib, data: _decompress_stream(zlib.decompressobj(), data),
        range(-1, 10),
    ),
    "lz4": _Model(2, "lz4.block", _compress_lz4, _decompress_lz4),
    "lz4hc": _Model(3, "lz4.block", _compress_lz4hc, _decompress_lz4, range(17)),
    "lzma": _Model(
        5,
        "lzma",
        lambda lzma, message, level: lzma.compress(
            message, check=lzma.CHECK_NONE, preset=level or None
        ),
        lambda lzma, data: _decompress_stream(
            lzma.LZMADecompressor(lzma.FORMAT_XZ, KNET_LZMA_BYTES_MAX), data
        ),
    ),
    "bzip2": _Model(
        6,
        "bz2",
        lambda bz2, message, level: bz2.compress(message, level or 9),
        lambda bz2, data: _decompress_stream(bz2.BZ2Decompressor(), data),
    ),
    "zstd": _Model(
        7,
        "zstandard",
        lambda zstandard, message, level: zstandard.ZstdCompressor(level or 3).compress(message),
        _decompress_zstd,
        range(-7, 23),
    ),
}
MODELS: Final = {name: model.levels for name, model in _MODELS.items()}
"""The values of `totem.knet_compression_model` other than `none`, with their valid levels."""
_BY_NUMBER: Final = {model.number: name for name, model in _MODELS.items()}


def check_installed(model: str) -> str:
    """Return how to install the package that `model` needs, or "" if it is available."""
    try:
        import_module(_MODELS[model].module)
    except ModuleNotFoundError:
        return _describe_missing(model)
    return ""


@cache  # a peer can cause this error with every packet
def _describe_missing(model: str) -> str:
    package = _MODELS[model].module.partition(".")[0]
    if package in sys.stdlib_module_names:
        return f"this Python was built without the {package} module"
    return describe_missing(package)


def compress(model: str, level: int, message: bytes) -> tuple[int, bytes]:
    """Compress a message and return libknet's model number and the compressed data.

    If compression does not shrink the message, return 0 and the original.

    Raises:
        UsageError: If the model is unknown or its package is not installed.
    """
    codec = _MODELS.get(model)
    if codec is None:
        raise UsageError(f"unknown compression model {model}: expected one of {', '.join(MODELS)}")
    try:
        library = import_module(codec.module)
    except ModuleNotFoundError as error:
        raise UsageError(f"cannot compress with {model}: {_describe_missing(model)}") from error
    compressed = codec.compress(library, message, level)
    return (codec.number, compressed) if len(compressed) < len(message) else (0, message)


def decompress(number: int, data: Buffer) -> bytes:
    """Decompress `data` with the model that has libknet's ID `number`, or raise WireError."""
    model = _BY_NUMBER.get(number)
    if model is None:
        raise WireError(
            f"unsupported compression model {number}: expected one of {', '.join(MODELS)}"
        )
    codec = _MODELS[model]
    try:
        message = codec.decompress(import_module(codec.module), data)
    except ModuleNotFoundError as error:
        raise WireError(f"cannot decompress {model} message: {_describe_missing(model)}") from error
    except Exception as error:  # the libraries have no common exception type
        raise WireError(f"cannot decompress {model} message: {error}") from error
    if len(message) > KNET_MESSAGE_BYTES_MAX:
        raise WireError(
            f"decompressed {model} message is too long (maximum {KNET_MESSAGE_BYTES_MAX} bytes)"
        )
    return message
