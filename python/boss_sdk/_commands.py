"""Commands. The node keeps their records and output, so a lost connection neither ends nor repeats one."""

import asyncio
import contextlib
import math
import os
import secrets
import signal
import time
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from . import _options, _reverse, _schema
from ._errors import ApiError, BossError, CommandFailed, CommandTimeout, InfrastructureError, OutputLost
from ._pod import Pod
from ._transport import ATTEMPT_SECONDS, receive, send

OUTPUT_BYTES_MAX = 64 << 20
_INPUT_CHUNK_BYTES = 128 << 10
# Unacknowledged chunks. A retry sends them again, and the node recognizes their request ids.
_INPUT_WINDOW = 8


@dataclass(frozen=True)
class Output:
    """A chunk of output. It can end within a line or a character."""

    data: bytes
    is_stderr: bool


@dataclass(frozen=True)
class Result:
    """How a command ended. `exit_code` is as a shell reports it."""

    exit_code: int
    stdout_bytes: bytes
    stderr_bytes: bytes

    @property
    def stdout(self) -> str:
        return self.stdout_bytes.decode(errors="replace")

    @property
    def stderr(self) -> str:
        return self.stderr_bytes.decode(errors="replace")


@dataclass(frozen=True)
class ProcessInfo:
    """The record of a process. `exit_code` is None while it runs, and if it is unknown."""

    id: str
    pid: int
    args: list[str]
    is_running: bool
    exit_code: int | None


async def list_processes(pod: Pod) -> list[ProcessInfo]:
    async def attempt() -> list[ProcessInfo]:
        request = _schema.message("ListCommandsRequest", target=pod.target, all=True)
        return [
            ProcessInfo(
                record.id,
                record.pid,
                list(record.spec.args),
                _schema.enum_name(record, "state") == "RUNNING",
                record.exit_code if record.HasField("exit_code") else None,
            )
            async for record in pod.open("unary_stream", "Commands/List", request)
        ]

    return await pod.retry(attempt)


def build_spec(
    command: str | Sequence[str],
    env: Mapping[str, str] | None,
    cwd: str,
    user: str,
    timeout: _options.Duration | None,
    stdin: bool,
) -> Any:
    return _schema.message(
        "CommandSpec",
        args=["sh", "-c", command] if isinstance(command, str) else command,
        env=[f"{name}={value}" for name, value in (env or {}).items()],
        working_dir=cwd,
        user=user,
        stdin=stdin,
        timeout_ms=0 if timeout is None else math.ceil(_options.seconds(timeout) * 1000),
    )


def _cancel(loop: asyncio.AbstractEventLoop, call: Any) -> None:
    """Cancels a call from any thread, unless its loop is closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(call.cancel)


class AsyncCommand:
    """A command in a sandbox. Iterating over it yields its output as it is written."""

    def __init__(self, pod: Pod, id: str | None = None, spec: Any = None) -> None:
        self.id = id or os.urandom(12).hex()
        self._pod = pod
        self._pod_uid = pod.cached.metadata.uid
        self._pending_spec = spec
        self._is_starter = spec is not None
        self._offset = 0
        # A stream that a hibernation has ended must not wake the sandbox again. A later call does.
        self._is_following = False
        self._created_at = time.monotonic()
        self._call: Any = None
        self._finished: Any = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Output:
        while self._finished is None:
            try:
                response = await self._pod.retry(self._receive)
            except ApiError as error:
                self._is_following = False
                was_restored = self._is_starter and self._pod.cached.metadata.uid != self._pod_uid
                if was_restored and error.reason == "COMMAND_NOT_FOUND":
                    raise InfrastructureError("the sandbox was restored after the command started", "Interrupted") from None
                raise
            if response.HasField("finished"):
                self._finished = response.finished
                self._close_stream()
                self._skip_to(response.finished.output_bytes)
            elif response.HasField("output"):
                output = response.output
                self._skip_to(output.offset)
                if data := output.data[self._offset - output.offset :]:
                    self._offset += len(data)
                    return Output(data, output.is_stderr)
        raise StopAsyncIteration

    async def write(self, data: bytes | str) -> None:
        """Writes to the command's standard input. Needs `stdin=True`."""
        data = data.encode() if isinstance(data, str) else data
        chunks = (data[start : start + _INPUT_CHUNK_BYTES] for start in range(0, len(data), _INPUT_CHUNK_BYTES))
        pending = deque(self._control_request(input=chunk) for chunk in chunks)
        try:
            if pending:
                await self._pod.retry(lambda: self._stream_input(pending))
        except ApiError as error:
            if error.reason != "UNIMPLEMENTED":
                raise
            # Older servers have only the unary call.
            for request in pending:
                await self._control(request)

    async def close_stdin(self) -> None:
        await self._control(self._control_request(close_input=True))

    async def kill(self, signal: int = signal.SIGKILL) -> None:
        """Signals the process group. It is not an error if the command has finished."""
        try:
            await self._control(self._control_request(signal=signal))
        except ApiError as error:
            if error.reason != "COMMAND_FINISHED":
                raise

    async def wait(
        self,
        *,
        check: bool = False,
        on_output: Callable[[Output], object] | None = None,
        limit: int = OUTPUT_BYTES_MAX,
    ) -> Result:
        """Waits for the result, which includes at most `limit` bytes of unread output."""
        stdout, stderr = bytearray(), bytearray()
        async for output in self:
            (stderr if output.is_stderr else stdout).extend(output.data)
            if len(stdout) + len(stderr) > limit:
                self._close_stream()
                raise OutputLost(f"the output exceeds {limit} bytes: iterate over the command instead", "TOO_LARGE")
            if on_output:
                on_output(output)
        record = self._finished
        state = _schema.enum_name(record, "state")
        if state == "NOT_STARTED":
            stderr.extend(record.message.encode())
        result = Result(record.exit_code, bytes(stdout), bytes(stderr))
        if state == "TIMED_OUT":
            raise CommandTimeout(f"the command was killed after {record.spec.timeout_ms / 1000:g} s", result)
        if state == "OUT_OF_MEMORY":
            raise InfrastructureError("the command was killed at the sandbox's memory limit", "OutOfMemory")
        if state == "NOT_STARTED" and not record.HasField("exit_code"):
            raise ApiError(record.message, "COMMAND_NOT_STARTED")
        if state not in ("EXITED", "NOT_STARTED") or not record.HasField("exit_code"):
            error = InfrastructureError(record.message or "the sandbox stopped while the command ran", "Interrupted")
            await self._pod.raise_root_cause(error)
            raise error
        if check and result.exit_code:
            raise CommandFailed(f"the command exited with {result.exit_code}: {result.stderr[-1000:].strip()}", result)
        return result

    async def _start(self) -> None:
        await _reverse.confirm(self._pod)
        await self._pod.retry(self._receive)

    async def _send_input(self, data: bytes | str) -> None:
        try:
            await self.write(data)
            await self.close_stdin()
        except ApiError as error:
            # A command need not read its input.
            if error.reason not in ("COMMAND_FINISHED", "INPUT_CLOSED"):
                raise

    async def _abort(self) -> None:
        self._close_stream()
        if self._finished is None:
            with contextlib.suppress(BossError, TimeoutError):
                await asyncio.wait_for(self.kill(), 2)

    async def _receive(self) -> Any:
        if self._call is None:
            ids = {"target": self._pod.target, "id": self.id}
            if self._pending_spec is None:
                flags = {"is_starter": self._is_starter, "is_reconnect": self._is_following}
                request = _schema.message("FollowCommandRequest", **ids, **flags, offset=self._offset)
                self._call = self._pod.open("unary_stream", "Commands/Follow", request)
            else:
                age = int((time.monotonic() - self._created_at) * 1000)
                request = _schema.message("StartCommandRequest", **ids, spec=self._pending_spec, follow=True, retry_age_ms=age)
                self._call = self._pod.open("unary_stream", "Commands/Start", request)
        try:
            response = await receive(self._call)
        except BaseException:
            self._close_stream()
            raise
        self._is_following = True
        self._pending_spec = None
        return response

    def _skip_to(self, offset: int) -> None:
        if (lost := offset - self._offset) > 0:
            self._offset = offset
            self._close_stream()
            raise OutputLost(f"{lost} bytes of the output were discarded; reading again continues after them")

    def _close_stream(self) -> None:
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _hold_stream(self) -> None:
        """Stays connected until the first read, so that the command waits instead of losing output."""
        # gRPC keeps an unreferenced call open, which would pause the command for ever.
        weakref.finalize(self, _cancel, asyncio.get_running_loop(), self._call).atexit = False

    async def _stream_input(self, pending: deque[Any]) -> None:
        """Sends the requests, and removes each when it is acknowledged."""
        call = self._pod.open("stream_stream", "Commands/StreamControl")
        try:
            sent = 0
            while pending:
                while sent < min(len(pending), _INPUT_WINDOW) and await send(call, pending[sent]):
                    sent += 1
                await receive(call)
                pending.popleft()
                sent -= 1
        finally:
            call.cancel()

    def _control_request(self, **fields: Any) -> Any:
        ids = {"target": self._pod.target, "id": self.id, "request_id": secrets.randbits(64) | 1}
        return _schema.message("ControlCommandRequest", **ids, **fields)

    async def _control(self, request: Any) -> None:
        await self._pod.retry(lambda: self._pod.open("unary_unary", "Commands/Control", request, timeout=ATTEMPT_SECONDS))
