"""Sets a node's sequence counter in a backup, because billions of real writes would take days.

sidecar/src/storage/snapshots/format.rs defines the file, and sidecar/tree/src/state/snapshot/format.rs the items in its chunks.
"""

import io
import re
import struct
import subprocess
import zlib
from collections.abc import Callable
from pathlib import Path

from .programs import QUORATE

# Each ends with a length and a checksum.
FILE_HEADER = struct.Struct("<28xI4x")
CHUNK_HEADER = struct.Struct("<II")
CHECKSUM_BYTES = 4

# Protobuf keys, which consist of a field number and a wire type.
NODE_ITEM = bytes([4 << 3 | 2])
NODE_NAME = bytes([3 << 3 | 2])
NODE_CREATED = bytes([14 << 3 | 0])
TAIL_ITEM = bytes([5 << 3 | 2])
TAIL_DIGEST = bytes([3 << 3 | 1])

Edit = Callable[[bytes], bytes]


def set_counter(backup: Path, node_name: str, counter: int) -> None:
    name = NODE_NAME + _delimited(node_name.encode())
    # In protobuf, an appended field overrides an earlier one.
    _edit_file(backup, NODE_ITEM, lambda node: node + NODE_CREATED + _varint(counter) if name in node else node)
    digest = _computed_digest(backup)
    _edit_file(backup, TAIL_ITEM, lambda tail: tail + TAIL_DIGEST + struct.pack("<Q", digest))


def _computed_digest(backup: Path) -> int:
    result = subprocess.run([QUORATE, "snapshot", "verify", backup], capture_output=True, text=True, check=False)
    mismatch = re.search(r"computed ([0-9a-f]{16})", result.stderr)
    assert mismatch, f"expected a digest mismatch after the edit: {result.stdout}{result.stderr}"
    return int(mismatch[1], 16)


def _edit_file(backup: Path, kind: bytes, edit: Edit) -> None:
    chunks = []
    with backup.open("rb") as file:
        header = file.read(FILE_HEADER.size)
        metadata = file.read(FILE_HEADER.unpack(header)[0] + CHECKSUM_BYTES)
        while length := CHUNK_HEADER.unpack(file.read(CHUNK_HEADER.size))[0]:
            chunks.append(_edit_chunk(file.read(length), kind, edit))
    with backup.open("wb") as file:
        file.write(header + metadata)
        for number, chunk in enumerate(chunks):
            checksum = zlib.crc32(number.to_bytes(8, "little") + chunk)
            file.write(CHUNK_HEADER.pack(len(chunk), checksum) + chunk)
        trailer = struct.pack("<QQ", sum(map(len, chunks)), len(chunks))
        file.write(CHUNK_HEADER.pack(0, zlib.crc32(trailer)) + trailer)


def _edit_chunk(chunk: bytes, kind: bytes, edit: Edit) -> bytes:
    reader = io.BytesIO(chunk)
    edited = b""
    while reader.tell() < len(chunk):
        item = io.BytesIO(reader.read(_read_varint(reader)))
        key = item.read(1)
        message = item.read(_read_varint(item))
        edited += _delimited(key + _delimited(edit(message) if key == kind else message))
    return edited


def _read_varint(reader: io.BytesIO) -> int:
    has_more, low = divmod(reader.read(1)[0], 128)
    return low + 128 * _read_varint(reader) if has_more else low


def _varint(value: int) -> bytes:
    high, low = divmod(value, 128)
    return bytes([128 + low]) + _varint(high) if high else bytes([low])


def _delimited(data: bytes) -> bytes:
    return _varint(len(data)) + data
