"""Suspends and resumes a pod."""

import asyncio
from collections.abc import Callable
from typing import Any

from ._errors import ApiError, InfrastructureError, Unavailable
from ._pod import Pod

# The time that a node may take to save or load the memory of a VM.
_TRANSITION_TIMEOUT_SECONDS = 120


async def suspend(pod: Pod) -> None:
    """Suspends the pod. If the node cannot suspend it, it keeps running."""
    _check_running(await pod.refresh())
    await pod.patch({"spec": {"runState": "Suspended"}})
    if not await _wait_for_transition(pod, _is_suspended_on_request, "SuspendFailed"):
        message = pod.cached.status.message
        await pod.patch({"spec": {"runState": "Running"}})
        raise ApiError(f"failed to suspend the sandbox, which keeps running: {message}", "SuspendFailed")


async def resume(pod: Pod) -> None:
    current = await pod.refresh()
    _check_running(current)
    if "Hibernated" in (current.spec.run_state, current.status.sandbox_state):
        pod.cached = (await pod.operate("Wake")).pod
        return
    if current.spec.run_state == "Suspended":
        await pod.patch({"spec": {"runState": "Running"}})
    elif _is_suspended(current):
        await pod.patch({"metadata": {"annotations": {"boss.dev/wake": str(current.metadata.resource_version)}}})
    if not await _wait_for_transition(pod, lambda latest: not _is_suspended(latest), "ResumeFailed"):
        raise ApiError(f"failed to resume the sandbox; the node keeps retrying: {pod.cached.status.message}", "ResumeFailed")


async def _wait_for_transition(pod: Pod, is_done: Callable[[Any], bool], failure_reason: str) -> bool:
    """Waits until `is_done` holds. Returns False if the node reports the reason `failure_reason`."""

    def is_finished(latest: Any) -> bool:
        _check_running(latest)
        return latest.status.reason == failure_reason or is_done(latest)

    try:
        await asyncio.wait_for(pod.wait_until(is_finished), _TRANSITION_TIMEOUT_SECONDS)
    except TimeoutError:
        raise Unavailable(f"timed out after {_TRANSITION_TIMEOUT_SECONDS} s; the node keeps retrying", "TIMEOUT") from None
    return bool(pod.cached.status.reason != failure_reason)


def _is_suspended(pod: Any) -> bool:
    return bool(pod.status.sandbox_state == "Suspended")


def _is_suspended_on_request(pod: Any) -> bool:
    return _is_suspended(pod) and bool(pod.status.reason == "Suspended")


def _check_running(pod: Any) -> None:
    name, status = pod.metadata.name, pod.status
    if reason := status.infrastructure_failure:
        raise InfrastructureError(f"sandbox {name}: {reason}: {status.message}", reason)
    if status.phase in ("Succeeded", "Failed") or pod.spec.run_state == "Stopped":
        raise ApiError(f"sandbox {name} is not running: start it with bossctl start", "NOT_RUNNING")
