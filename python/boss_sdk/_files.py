"""Files in a sandbox. They need no program in its image."""

import asyncio
import contextlib
import io
import itertools
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, BinaryIO, Self

from . import _schema
from ._archive import CHUNK_BYTES, Unpacker, pack
from ._errors import FileError, InfrastructureError
from ._pod import Pod
from ._transport import receive, send

_REJECTION_WAIT_SECONDS = 1.0


@dataclass(frozen=True)
class FileInfo:
    """File metadata. `type` is file, directory, symlink or other."""

    path: str
    type: str
    size: int
    mode: int
    modified: datetime


@dataclass(frozen=True)
class FileEvent:
    """`path` is relative to the watched directory. `type` is create, write, remove, rename, chmod or overflow."""

    path: str
    type: str


class AsyncWatch:
    """Iterating over it yields the changes in a directory. It does not reconnect, because it would miss events."""

    def __init__(self, pod: Pod, call: Any) -> None:
        self._pod = pod
        self._call = call

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> FileEvent:
        while not self._call.cancelled():
            try:
                response = await self._pod.retry(lambda: receive(self._call), retry_seconds=0)
            except asyncio.CancelledError:
                # gRPC raises it too when another task closes the watch.
                if (task := asyncio.current_task()) and task.cancelling():
                    raise
                break
            if response.HasField("event"):
                return FileEvent(response.event.path, _schema.enum_name(response.event, "type").lower())
            if response.HasField("end"):
                error = InfrastructureError("the sandbox stopped during the watch", "Interrupted")
                await self._pod.raise_root_cause(error)
                raise error
        raise StopAsyncIteration

    async def close(self) -> None:
        """Ends the iteration, also in another task or thread."""
        self._call.cancel()


class AsyncFiles:
    """The files of one sandbox."""

    def __init__(self, pod: Pod) -> None:
        self._pod = pod

    async def read(self, path: str, *, length: int | None = None, user: str = "") -> bytes:
        """Reads the file, or at most `length` bytes of it. `user` is the user whose permissions apply."""
        content = io.BytesIO()
        await self._read(path, content, length=length, user=user)
        return content.getvalue()

    async def read_text(self, path: str) -> str:
        return (await self.read(path)).decode()

    async def write(self, path: str, data: bytes | str, *, mode: int | None = None, user: str = "") -> None:
        """Replaces the file, and creates its directory."""
        await self._write(path, io.BytesIO(data.encode() if isinstance(data, str) else data), mode, user)

    async def upload(self, local: str | os.PathLike[str], path: str) -> None:
        """Streams one file into the sandbox, with its permissions."""
        with open(local, "rb") as source:  # noqa: ASYNC230
            await self._write(path, source, os.fstat(source.fileno()).st_mode & 0o777)

    async def download(self, path: str, local: str | os.PathLike[str]) -> None:
        """Streams one file out of the sandbox. If that fails, the local file is unchanged."""
        directory = os.path.dirname(os.path.realpath(local))
        with tempfile.TemporaryFile(dir=directory if os.access(directory, os.W_OK) else None) as received:
            await self._read(path, received)
            received.seek(0)
            # Copy instead of renaming, so that an existing file keeps its owner, mode and links.
            with open(local, "wb") as destination:  # noqa: ASYNC230
                await asyncio.to_thread(shutil.copyfileobj, received, destination)

    async def upload_dir(self, local: str | os.PathLike[str], path: str) -> None:
        """Streams the contents of a directory into `path`, which is created if needed. Other files there are kept."""
        # A wrong local path must not create the directory.
        os.scandir(local).close()
        await self.mkdir(path)
        await self._upload("UNPACK", path, lambda: pack(os.fspath(local)), into_directory=True)

    async def download_dir(self, path: str, local: str | os.PathLike[str]) -> None:
        """Streams the contents of a directory into `local`, which is created if needed. Nothing is written outside of it."""
        if (await self.stat(path)).type != "directory":
            raise FileError(f"cannot read {path!r}: it is not a directory", "NOT_A_DIRECTORY")
        os.makedirs(local, exist_ok=True)

        async def attempt() -> None:
            with contextlib.closing(Unpacker(os.fspath(local))) as unpacker:
                await self._operate("PACK", f"{path}/.", on_data=unpacker.write)
                unpacker.finish()

        await self._pod.retry(attempt)

    async def stat(self, path: str) -> FileInfo:
        return (await self._pod.retry(lambda: self._operate("STAT", path)))[0]

    async def list(self, path: str, *, depth: int = 1) -> list[FileInfo]:
        return await self._pod.retry(lambda: self._operate("LIST", path, depth=depth))

    async def mkdir(self, path: str) -> None:
        """Creates a directory and its parents. It is not an error if the directory exists."""
        try:
            await self._pod.retry(lambda: self._operate("MAKE_DIRECTORY", path))
        except FileError as error:
            if error.reason != "FILE_EXISTS" or (await self.stat(path)).type != "directory":
                raise

    async def move(self, path: str, destination: str) -> None:
        await self._operate_once("MOVE", path, destination=destination)

    async def remove(self, path: str, *, recursive: bool = False) -> None:
        await self._operate_once("REMOVE", path, recursive=recursive)

    async def watch(self, path: str, *, recursive: bool = False) -> AsyncWatch:
        """Watches a directory. Every change after this call returns is reported."""

        async def attempt() -> AsyncWatch:
            start = {"target": self._pod.target, "operation": "WATCH", "path": path, "recursive": recursive}
            call = self._pod.open("stream_stream", "Files/Operate")
            try:
                await send(call, _schema.message("FileRequest", start=start))
                await receive(call)
            except BaseException:
                call.cancel()
                raise
            return AsyncWatch(self._pod, call)

        return await self._pod.retry(attempt)

    async def _operate_once(self, operation: str, path: str, **fields: Any) -> None:
        """Runs an operation that is not safe to retry. A first call finds a server that reaches the node."""
        await self.stat(path)
        await self._pod.retry(lambda: self._operate(operation, path, **fields), retry_seconds=0)

    async def _read(self, path: str, destination: BinaryIO, **fields: Any) -> None:
        async def attempt() -> None:
            # Restart from the beginning, because the file may have been replaced.
            destination.seek(0)
            destination.truncate()
            await self._operate("READ", path, on_data=destination.write, **fields)

        await self._pod.retry(attempt)

    async def _write(self, path: str, source: BinaryIO, mode: int | None, user: str = "") -> None:
        def chunks() -> Iterator[bytes]:
            source.seek(0)
            return iter(lambda: source.read(CHUNK_BYTES), b"")

        await self._upload("WRITE", path, chunks, mode=mode, user=user)

    async def _upload(self, operation: str, path: str, chunks: Callable[[], Iterator[bytes]], **fields: Any) -> None:
        # grpcio replaces the status of a call that ends during a write with INTERNAL, which looks like a lost connection. So a
        # retry gives the node time to refuse the path before it sends data.
        waits = itertools.chain([0.0], itertools.repeat(_REJECTION_WAIT_SECONDS))
        await self._pod.retry(lambda: self._operate(operation, path, source=chunks(), wait=next(waits), **fields))

    async def _operate(
        self,
        operation: str,
        path: str,
        source: Iterator[bytes] | None = None,
        on_data: Callable[[bytes], object] | None = None,
        wait: float = 0.0,
        **fields: Any,
    ) -> "_Infos":
        start = {"target": self._pod.target, "operation": operation, "path": path, **fields}
        call = self._pod.open("stream_stream", "Files/Operate")
        infos = []
        try:
            is_open = await send(call, _schema.message("FileRequest", start=start))
            # Reading during the upload usually gets the status before a failed write replaces it.
            first = asyncio.ensure_future(receive(call))
            if wait:
                await asyncio.wait([first], timeout=wait)
            if source is not None:
                while is_open and (data := next(source, b"")):
                    is_open = await send(call, _schema.message("FileRequest", data=data))
                await send(call, _schema.message("FileRequest", end={}))
            response = await first
            while not response.HasField("end"):
                if response.HasField("info"):
                    info = response.info
                    modified = datetime.fromtimestamp(info.modified_seconds, UTC)
                    infos.append(FileInfo(info.path, _schema.enum_name(info, "type").lower(), info.size, info.mode, modified))
                elif on_data:
                    on_data(response.data)
                response = await receive(call)
        finally:
            call.cancel()
        return infos


# An alias, because the method `list` shadows the built-in type inside the class.
_Infos = list[FileInfo]
