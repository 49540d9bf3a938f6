"""Uploads a build context, starts a build and follows it."""

import functools
import hashlib
from collections.abc import Callable, Iterator
from typing import Any

from . import _schema
from ._context import CHUNK_BYTES, Context, chunks
from ._errors import ApiError, BossError, BuildFailed
from ._transport import ATTEMPT_SECONDS, Transport, receive, send

_BATCH_FILES = 10_000
_TAIL_BYTES = 4096


async def upload(transport: Transport, namespace: str, context: Context) -> dict[str, str]:
    """Uploads the files that the node lacks, and returns the fields of a BuildContext."""
    manifest = _schema.message("ContextManifest", entries=context.entries).SerializeToString()
    manifest_digest = f"sha256:{hashlib.sha256(manifest).hexdigest()}"
    digests = list(dict.fromkeys([*context.files, manifest_digest]))
    part = functools.partial(_schema.message, "UploadContextRequest")

    def parts(missing: Any) -> Iterator[Any]:
        yield part(namespace=namespace, node_name=missing.node_name)
        for digest in missing.digests:
            if digest == manifest_digest:
                yield from (part(data=manifest[start : start + CHUNK_BYTES]) for start in range(0, len(manifest), CHUNK_BYTES))
            else:
                yield from (part(data=data) for data in chunks(*context.files[digest]))
            yield part(end_of_file=True)

    async def attempt() -> dict[str, str]:
        request = _schema.message("FindMissingFilesRequest", namespace=namespace, affinity_key=str(context.root))
        for start in range(0, len(digests), _BATCH_FILES):
            request.digests[:] = digests[start : start + _BATCH_FILES]
            missing = await transport.open("unary_unary", "BuildContexts/FindMissing", request, timeout=ATTEMPT_SECONDS)
            request.node_name = missing.node_name
            if missing.digests and (changed := set(missing.digests) - await _send_files(transport, parts(missing))):
                raise BossError(f"{context.files[changed.pop()][0]} changed during the upload: build again", "ContextChanged")
        return {"node_name": request.node_name, "digest": manifest_digest}

    return await transport.retry(attempt)


async def _send_files(transport: Transport, parts: Iterator[Any]) -> set[str]:
    call = transport.open("stream_stream", "BuildContexts/Upload")
    try:
        for part in parts:
            if not await send(call, part):
                break
        await call.done_writing()
        return set((await receive(call)).digests)
    finally:
        call.cancel()


async def start(transport: Transport, request: Any) -> None:
    try:
        await transport.retry(lambda: transport.open("unary_unary", "Builds/Start", request, timeout=ATTEMPT_SECONDS))
    except ApiError as error:
        # The name is random, so an attempt whose response was lost has created it.
        if error.reason != "ALREADY_EXISTS":
            raise


class Follower:
    """Reads the progress of a build, and reconnects without repeating output."""

    def __init__(self, transport: Transport, namespace: str, name: str) -> None:
        self._transport = transport
        self._request = _schema.message("FollowBuildRequest", namespace=namespace, name=name)
        self._call: Any = None
        self._tails: dict[int, bytes] = {}

    async def _next(self) -> Any:
        self._call = self._call or self._transport.open("unary_stream", "Builds/Follow", self._request)
        try:
            return await receive(self._call)
        except Exception:
            self._call = None
            raise

    async def wait(self, on_output: Callable[[bytes], object] | None) -> str:
        """Returns the name of the image's snapshot."""
        try:
            while (progress := await self._transport.retry(self._next)).status.phase not in ("Succeeded", "Failed"):
                output = progress.output
                if output.data:
                    self._request.offsets[output.pod_uid] += len(output.data)
                    self._tails[output.step] = (self._tails.get(output.step, b"") + output.data)[-_TAIL_BYTES:]
                    if on_output:
                        on_output(output.data)
        finally:
            if self._call:
                self._call.cancel()
        if progress.status.phase == "Failed":
            raise self._failure(progress.status)
        return str(progress.status.snapshot_name)

    def _failure(self, status: Any) -> BuildFailed:
        error = BuildFailed(f"line {status.line}: {status.message}" if status.line else status.message, status.reason)
        tails = [self._tails.get(index, b"") for index, step in enumerate(status.steps) if step.phase == "Failed"]
        error.line = status.line
        error.output = b"".join(tails).decode(errors="replace")
        error.debug_image = status.debug_image
        return error
