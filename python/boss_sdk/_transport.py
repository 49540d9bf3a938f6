"""gRPC calls with server failover, timeouts and retries."""

import asyncio
import collections
import itertools
import os
import random
import time
import warnings
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import grpc

from . import _schema, _tracing
from ._config import Config
from ._errors import ApiError, BossError, ConfigError, FileError, NoSuchFile, NotFound, PermissionDenied, Unavailable

T = TypeVar("T")

ATTEMPT_SECONDS = 10.0
# Servers remember request ids for a limited number of revisions, so an id must name a recent one.
_REVISION_SECONDS = 10.0
# A server allows 1,024 calls on one connection.
_LONG_CALLS_PER_CHANNEL = 512
_CHANNEL_OPTIONS = [
    # Every server's certificate has this name, whatever its address.
    ("grpc.ssl_target_name_override", "boss-server"),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_receive_message_length", 64 << 20),
]
_TRANSIENT_REASONS = {"NOT_LEADER", "UNAVAILABLE", "TIMEOUT", "INPUT_FULL"}
_TRANSPORT_FAILURE_CODES = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "UNKNOWN", "INTERNAL"}
_FILE_REASONS = {"FILE_EXISTS", "FILE_ERROR", "FILE_PERMISSION_DENIED", "NO_SPACE"}
_DIRECTORY_REASONS = {"IS_A_DIRECTORY", "NOT_A_DIRECTORY", "DIRECTORY_NOT_EMPTY"}
_EXCEPTION_BY_REASON: dict[str, type[ApiError]] = {
    "NOT_FOUND": NotFound,
    "FORBIDDEN": PermissionDenied,
    "UNAUTHENTICATED": PermissionDenied,
    "CREDENTIALS_REVOKED": PermissionDenied,
    "FILE_NOT_FOUND": NoSuchFile,
    **dict.fromkeys(_FILE_REASONS | _DIRECTORY_REASONS, FileError),
}
# A server looks up a request id before it returns these errors, so they are definite after a lost attempt too.
_DEFINITE_REASONS = {"CONFLICT", "NOT_FOUND", "ALREADY_EXISTS"}


def translate(error: Any) -> BossError:
    """Converts a gRPC status to an exception. Only `Unavailable` is retryable."""
    info = _schema.message("ErrorInfo")
    for name, value in error.trailing_metadata() or ():
        if name == "boss-error-bin":
            info.ParseFromString(value)
    text = "; ".join(filter(None, [error.details(), info.hint]))
    reason = info.reason or error.code().name
    if info.retryable or reason in _TRANSIENT_REASONS or (not info.reason and reason in _TRANSPORT_FAILURE_CODES):
        return Unavailable(text, reason)
    exception = _EXCEPTION_BY_REASON.get(reason, ApiError)(text, reason)
    exception.field = info.field
    return exception


class Transport:
    def __init__(self, config: Config, retry_seconds: float) -> None:
        if not config.servers:
            raise ConfigError("the configuration names no server")
        self.config = config
        self.retry_seconds = retry_seconds
        self._channels: dict[tuple[int, int], Any] = {}
        self._long_calls: collections.Counter[int] = collections.Counter()
        self._current = random.randrange(len(config.servers))
        self._revision = 0
        self._revision_expires_at = 0.0

    async def close(self) -> None:
        while self._channels:
            await self._channels.popitem()[1].close()

    def open_long(self, shape: str, name: str, *request: Any, uid: str = "") -> Any:
        """Starts a call of which thousands may stay open. These calls have their own connections."""
        number = next(number for number in itertools.count(1) if self._long_calls[number] < _LONG_CALLS_PER_CHANNEL)
        call = self.open(shape, name, *request, uid=uid, channel=number)
        self._long_calls[number] += 1
        call.add_done_callback(lambda _: self._long_calls.subtract([number]))
        return call

    def open(self, shape: str, name: str, *request: Any, uid: str = "", timeout: float | None = None, channel: int = 0) -> Any:
        """Starts a call to the current server. `shape` is unary_unary, unary_stream or stream_stream."""
        config = self.config
        key = self._current, channel
        if key not in self._channels:
            credentials = grpc.ssl_channel_credentials(config.ca, config.key, config.certificate)
            address = config.servers[self._current]
            options = [*_CHANNEL_OPTIONS, ("grpc.use_local_subchannel_pool", int(channel > 0))]
            self._channels[key] = grpc.aio.secure_channel(address, credentials, options)
        request_type, response_type = _schema.method(name)
        make_stub = getattr(self._channels[key], shape)
        call = make_stub(f"/boss.v1.{name}", request_type.SerializeToString, response_type.FromString)
        token = config.bearer()
        metadata = [("authorization", f"Bearer {token}")] if token else []
        if uid:
            metadata.append(("boss-pod-uid", uid))
        if traceparent := _tracing.traceparent():
            metadata.append(("traceparent", traceparent))
        return call(*request, metadata=metadata, timeout=timeout)

    async def retry(
        self,
        attempt: Callable[[], Awaitable[T]],
        diagnose: Callable[[BossError], Awaitable[None]] | None = None,
        retry_seconds: float | None = None,
    ) -> T:
        """Retries an idempotent attempt, with failover between servers. `diagnose` may raise a more specific error."""
        deadline = None
        backoff = 0.01
        while True:
            server = self._current
            try:
                return await attempt()
            except grpc.aio.AioRpcError as status:
                error = translate(status)
            except Unavailable as interrupted:
                error = interrupted
            # Concurrent calls fail together, and must not skip a server each.
            if isinstance(error, Unavailable) and server == self._current:
                self._current = (server + 1) % len(self.config.servers)
            deadline = deadline or time.monotonic() + (self.retry_seconds if retry_seconds is None else retry_seconds)
            if diagnose:
                await diagnose(error)
            if not isinstance(error, Unavailable) or time.monotonic() >= deadline:
                raise error
            await asyncio.sleep(backoff * random.uniform(0.5, 1))
            backoff = min(backoff * 2, 0.5)

    async def read(self, name: str, retry_seconds: float | None = None, /, **fields: Any) -> Any:
        """Sends a request that is safe to repeat."""
        request = _schema.method(name)[0](**fields)
        return await self.retry(lambda: self.open("unary_unary", name, request, timeout=ATTEMPT_SECONDS), None, retry_seconds)

    async def write(self, name: str, attempt_seconds: float = ATTEMPT_SECONDS, /, **fields: Any) -> Any:
        """Sends a write that takes effect once: all attempts have the same request id."""
        request = _schema.method(name)[0](**fields)
        if time.monotonic() >= self._revision_expires_at:
            await self._refresh_revision()
        request.request_id.seen_revision, request.request_id.nonce = self._revision, os.urandom(16)
        attempts = 0

        async def attempt() -> Any:
            nonlocal attempts
            attempts += 1
            call = self.open("unary_unary", name, request, timeout=attempt_seconds)
            response = await call
            for key, value in await call.initial_metadata():
                if key == "boss-warning-bin":
                    warnings.warn(value.decode(errors="replace"), stacklevel=1)
            return response

        try:
            response = await self.retry(attempt)
        except ApiError as error:
            if attempts > 1 and error.reason not in _DEFINITE_REASONS:
                text = f"an attempt got no response and may have taken effect; the retry was rejected: {error}"
                raise Unavailable(text, "OUTCOME_UNKNOWN") from error
            if error.reason != "REQUEST_EXPIRED":
                raise
            await self._refresh_revision()
            request.request_id.seen_revision = self._revision
            response = await self.retry(attempt)
        self._revision = max(self._revision, response.revision)
        return response

    async def _refresh_revision(self) -> None:
        self._revision = (await self.read("Auth/WhoAmI")).revision
        self._revision_expires_at = time.monotonic() + _REVISION_SECONDS


async def receive(call: Any) -> Any:
    """The next response of a stream that must not end yet."""
    response = await call.read()
    if response is grpc.aio.EOF:
        raise Unavailable("the stream ended early", "UNAVAILABLE")
    return response


async def send(call: Any, request: Any) -> bool:
    """Returns False if the call has ended; reading from the call then gives the reason."""
    try:
        await call.write(request)
    except (asyncio.InvalidStateError, grpc.aio.AioRpcError):
        return False
    return True
