"""Takes snapshots of a pod."""

import json
import warnings

from . import _schema
from ._errors import ApiError
from ._pod import Pod


def memory_unsupported() -> ApiError:
    """An older server drops the field, and would lose the processes without saying so."""
    return ApiError("the server is too old to save the memory: upgrade it", "UNSUPPORTED")


async def take(pod: Pod, name: str, ttl_seconds: int | None, memory: bool) -> None:
    """Creates a snapshot and waits until it is ready. A failed snapshot is deleted."""
    client = pod.client
    spec = {"pod_name": pod.cached.metadata.name, "pod_uid": pod.id, "ttl_seconds": ttl_seconds, "memory": memory}
    created = await client._create(_schema.message("PodSnapshot", metadata={"name": name}, spec=spec))
    if memory and not created.spec.memory:
        await client._delete("PodSnapshot", name, created.metadata.uid)
        raise memory_unsupported()
    snapshot = await client._wait_until(created, lambda latest: latest.status.phase in ("Ready", "Failed", "Lost"))
    if snapshot is None:
        raise ApiError(f"snapshot {name} was deleted before it was ready", "Deleted")
    if snapshot.status.phase == "Ready":
        files = json.loads(snapshot.status.content.config or "{}").get("inodesInUse")
        if files:
            advice = "a program that has such a file open can lose writes, so restart it before it writes again"
            warnings.warn(f"the restored processes see new inode numbers for {files}: {advice}", stacklevel=1)
        return
    await client._delete("PodSnapshot", name, created.metadata.uid)
    error = ApiError(f"snapshot {name} failed: {snapshot.status.message}", snapshot.status.reason)
    await pod.raise_root_cause(error)
    raise error
