"""Takes snapshots of a pod."""

from typing import Any

from . import _schema
from ._errors import ApiError
from ._pod import Pod


async def take(pod: Pod, name: str, enough: tuple[str, ...], labels: dict[str, str], **spec: Any) -> Any:
    """Returns when the snapshot is in one of the phases `enough`. One that fails is deleted."""
    client, source = pod.client, pod.known.metadata
    spec = {"pod_name": source.name, "pod_uid": source.uid, **spec}
    created = await client._create(_schema.message("PodSnapshot", metadata={"name": name, "labels": labels}, spec=spec))
    found = await client._until(created, lambda it: it.status.phase in (*enough, "Failed", "Lost"))
    if found is None:
        raise ApiError(f"snapshot {name} was deleted before it was ready", "Deleted")
    if found.status.phase in enough:
        return found
    await client._delete("PodSnapshot", name, created.metadata.uid)
    error = ApiError(f"snapshot {name} failed: {found.status.message}", found.status.reason)
    await pod.explain(error)
    raise error
