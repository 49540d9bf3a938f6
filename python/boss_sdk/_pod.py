"""A handle to a sandbox's current pod. It sends calls to the pod's node and diagnoses their failures."""

import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from ._client import AsyncClient
from ._errors import BossError, FileError, InfrastructureError, NotFound, NotStarted, PermissionDenied, Unavailable

T = TypeVar("T")

# The deadline of a fork or a restore. Servers wait for up to ten minutes.
_OPERATION_SECONDS = 630


def _sandbox_id(pod: Any) -> str:
    return str(pod.status.sandbox_uid or pod.metadata.uid)


def is_ready(pod: Any) -> bool:
    """Whether the pod is ready. Raises NotStarted if it never will be."""
    status = pod.status
    if status.start_failure or status.phase in ("Succeeded", "Failed") or status.sandbox_state == "Failed":
        message = status.message or "its main command has exited"
        reason = status.start_failure or status.reason or "Failed"
        raise NotStarted(f"sandbox {pod.metadata.name} cannot start: {message}", reason)
    return (
        status.phase == "Running"
        and all(container.state.HasField("running") for container in status.container_statuses)
        and all(condition.status == "True" for condition in status.conditions if condition.type == "Ready")
    )


class Pod:
    def __init__(self, client: AsyncClient, cached: Any) -> None:
        self.client = client
        self.cached = cached
        self.target = {"namespace": client.namespace, "name": cached.metadata.name}

    @property
    def id(self) -> str:
        """The sandbox id, which stays the same when a restore replaces the pod."""
        return _sandbox_id(self.cached)

    def open(self, shape: str, name: str, *request: Any, timeout: float | None = None) -> Any:
        return self.client._transport.open(shape, name, *request, uid=self.id, timeout=timeout)

    async def retry(self, attempt: Callable[[], Awaitable[T]], retry_seconds: float | None = None) -> T:
        return await self.client._transport.retry(attempt, self.raise_root_cause, retry_seconds)

    async def refresh(self, retry_seconds: float | None = None) -> Any:
        try:
            pod = await self.client._get("Pod", self.cached.metadata.name, retry_seconds)
        except NotFound:
            raise self.deleted_error() from None
        if _sandbox_id(pod) != self.id:
            raise self.deleted_error()
        self.cached = pod
        return pod

    async def wait_until(self, predicate: Callable[[Any], bool]) -> None:
        while (pod := await self.client._wait_until(self.cached, predicate)) is None:
            await self.refresh()
        self.cached = pod

    async def patch(self, patch: dict[str, Any]) -> None:
        uid = self.cached.metadata.uid
        try:
            self.cached = await self.client._patch(self.cached, patch)
        except BossError as error:
            # This also fetches the new pod if the sandbox has been restored.
            await self.raise_root_cause(error)
            if self.cached.metadata.uid == uid:
                raise
            await self.patch(patch)

    async def delete(self) -> None:
        while not await self.client._delete("Pod", self.cached.metadata.name, self.cached.metadata.uid):
            try:
                await self.refresh()
            except Unavailable:
                raise
            except (InfrastructureError, PermissionDenied):
                return

    @property
    def reference(self) -> dict[str, str]:
        return {**self.target, "uid": self.id}

    async def operate(self, method: str, **fields: Any) -> Any:
        """Calls a method of the Sandboxes service."""
        request = {"sandbox": self.reference, "field_manager": "boss-sdk", **fields}
        try:
            return await self.client._transport.write(f"Sandboxes/{method}", _OPERATION_SECONDS, **request)
        except BossError as error:
            # A sandbox is often restored because it has failed, so that failure explains nothing.
            if method != "Restore":
                await self.raise_root_cause(error)
            elif isinstance(error, NotFound):
                await self.refresh()
            raise

    def deleted_error(self) -> InfrastructureError:
        name, expiry = self.cached.metadata.name, self.cached.spec.expiry
        if expiry.action in ("", "Delete") and 0 < expiry.expires_at.seconds <= time.time():
            return InfrastructureError(f"sandbox {name} has expired", "Expired")
        return InfrastructureError(f"sandbox {name} was deleted", "Deleted")

    async def raise_root_cause(self, error: BossError) -> None:
        """Raises InfrastructureError if the pod's state is the cause of the error."""
        if isinstance(error, FileError | PermissionDenied):
            return
        try:
            pod = await self.refresh(retry_seconds=0)
        except (Unavailable, PermissionDenied):
            return
        if reason := pod.status.infrastructure_failure:
            raise InfrastructureError(f"sandbox {pod.metadata.name}: {reason}: {pod.status.message}", reason)
        if pod.metadata.HasField("deletion_timestamp"):
            raise self.deleted_error()
