"""Streams directories as tar archives. An archive from a sandbox is untrusted.

Both directions are generators that handle one chunk at a time, so a cancelled copy leaves no thread behind.
"""

import contextlib
import io
import os
import secrets
import stat
import tarfile
from collections.abc import Generator, Iterator
from typing import TypeVar

from ._errors import FileError

CHUNK_BYTES = 64 << 10
_NAME_BYTES_MAX = 4096

T = TypeVar("T")
# A parser yields the number of bytes that it needs next, and is sent exactly that many.
_Parser = Generator[int, bytes, T]


def pack(directory: str) -> Iterator[bytes]:
    """Yields an archive of the directory's contents. Links are not followed, and special files are skipped."""
    buffer = bytearray()
    for part in _entries(directory):
        buffer += part
        while len(buffer) >= CHUNK_BYTES:
            yield bytes(buffer[:CHUNK_BYTES])
            del buffer[:CHUNK_BYTES]
    yield bytes(buffer)


def _entries(directory: str) -> Iterator[bytes]:
    # This archive only creates headers, and remembers hard links.
    headers = tarfile.TarFile(fileobj=io.BytesIO(), mode="w")
    pending = os.listdir(directory)
    while pending:
        name = pending.pop()
        path = os.path.join(directory, name)
        entry = headers.gettarinfo(path, name)
        if not entry or entry.isdev():
            continue
        yield entry.tobuf(tarfile.GNU_FORMAT)
        if entry.isdir():
            pending += [f"{name}/{child}" for child in os.listdir(path)]
        elif entry.isfile():
            with open(path, "rb") as source:
                # Keep to the size in the header, in case the file is being written to.
                for size in _chunk_sizes(entry.size):
                    yield source.read(size).ljust(size, b"\0")
            yield bytes(-entry.size % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _chunk_sizes(total: int) -> Iterator[int]:
    return (min(CHUNK_BYTES, total - offset) for offset in range(0, total, CHUNK_BYTES))


class Unpacker:
    """Extracts an archive into a directory. It follows no link below that directory, so it writes nothing outside."""

    def __init__(self, directory: str) -> None:
        self._buffer = bytearray()
        self._parser = _extract(directory)
        self._needed: int | None = next(self._parser)

    def write(self, data: bytes) -> None:
        if self._needed is not None:
            self._buffer += data
        while self._needed is not None and len(self._buffer) >= self._needed:
            part = bytes(self._buffer[: self._needed])
            del self._buffer[: self._needed]
            try:
                self._needed = self._parser.send(part)
            except StopIteration:
                self._needed = None
            except (tarfile.TarError, OverflowError) as error:
                raise _invalid(str(error)) from None

    def finish(self) -> None:
        if self._needed is not None:
            raise _invalid("it is truncated")

    def close(self) -> None:
        """Removes the file that was being written, if any."""
        self._parser.close()


def _invalid(problem: str) -> FileError:
    return FileError(f"cannot extract the sandbox's archive: {problem}", "INVALID_ARCHIVE")


def _extract(root: str) -> _Parser[None]:
    while entry := (yield from _read_header()):
        path = _locate(root, entry.name)
        if entry.isdir():
            if not os.path.isdir(path):
                os.mkdir(path, entry.mode & 0o777 | 0o700)
        elif path == root:
            raise _invalid("it does not contain a directory")
        else:
            yield from _replace(root, entry, path)


def _read_header() -> _Parser[tarfile.TarInfo | None]:
    long_names: dict[bytes, str] = {}
    while any(block := (yield tarfile.BLOCKSIZE)):
        entry = tarfile.TarInfo.frombuf(block, tarfile.ENCODING, "surrogateescape")
        if entry.type not in (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK):
            entry.name = long_names.get(tarfile.GNUTYPE_LONGNAME, entry.name)
            entry.linkname = long_names.get(tarfile.GNUTYPE_LONGLINK, entry.linkname)
            return entry
        if not 0 < entry.size <= _NAME_BYTES_MAX:
            raise _invalid("a name is too long")
        name = yield entry.size + -entry.size % tarfile.BLOCKSIZE
        long_names[entry.type] = os.fsdecode(name.partition(b"\0")[0])
    return None


def _locate(root: str, name: str) -> str:
    parts = [part for part in name.split("/") if part not in ("", ".")]
    # On Windows, a part could contain a drive or a backslash.
    if name.startswith("/") or any(part == ".." or os.path.basename(part) != part for part in parts):
        raise _invalid(f"{name!r} is outside of the directory")
    path = root
    for part in parts:
        if path != root and os.path.islink(path):
            raise _invalid(f"{name!r} is below a symbolic link")
        path = os.path.join(path, part)
    return path


def _replace(root: str, entry: tarfile.TarInfo, path: str) -> _Parser[None]:
    """Creates the entry under a temporary name first, so that an existing link is replaced and not written through."""
    temporary = os.path.join(os.path.dirname(path), f".boss-{secrets.token_hex(8)}")
    try:
        if entry.issym():
            os.symlink(entry.linkname, temporary)
        elif entry.islnk() and stat.S_ISREG(os.lstat(source := _locate(root, entry.linkname)).st_mode):
            os.link(source, temporary)
        elif entry.type == tarfile.REGTYPE:
            with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, entry.mode & 0o777)) as file:
                for size in _chunk_sizes(entry.size):
                    data = yield size
                    file.write(data)
            yield -entry.size % tarfile.BLOCKSIZE
            # Sandboxes write a time before 1970 as an unsigned 64-bit number.
            modified = (entry.mtime + 2**63) % 2**64 - 2**63
            os.utime(temporary, (modified, modified))
        else:
            raise _invalid(f"{entry.name!r} has an unsupported type")
        os.replace(temporary, path)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
