"""Builds a pod from the caller's options. Pure: no I/O."""

import math
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from . import _network, _schema

Duration = str | float | timedelta

SNAPSHOT_REGISTRY = "snapshot.boss.dev/"
_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_DURATION_PART = r"(\d+(?:\.\d+)?)(ms|s|m|h|d)"
_CLAIM_OPTIONS = {"pool", "env", "labels", "expires", "idle", "start_timeout"}


@dataclass(frozen=True)
class QueueStatus:
    """A sandbox's position among the waiting pods of its namespace. `reason` is Quota, Nodes or Turn."""

    name: str
    position: int
    reason: str
    message: str


class Options(_network.NetworkOptions, total=False):
    """The keyword arguments of a new sandbox. docs/sandboxes/python-sdk.md describes them."""

    pool: str
    snapshot: str
    name: str
    command: Sequence[str]
    env: Mapping[str, str]
    labels: Mapping[str, str]
    expires: Duration | None
    idle: Duration
    cpu: str | float
    memory: str
    network: str
    sandbox_class: str
    runtime: str
    isolation: str
    spec: Mapping[str, Any]
    start_timeout: Duration
    queue: Duration | bool
    on_queue: Callable[[QueueStatus], object]


def seconds(duration: Duration) -> float:
    if isinstance(duration, timedelta):
        value = duration.total_seconds()
    elif not isinstance(duration, str):
        value = duration
    elif re.fullmatch(f"(?:{_DURATION_PART})+", duration):
        value = sum(float(number) * _UNITS[unit] for number, unit in re.findall(_DURATION_PART, duration))
    else:
        raise ValueError(f"{duration!r} is not a duration, such as '90s' or '1h30m'")
    if not 0 < value < math.inf:
        raise ValueError(f"a duration must be positive, not {duration!r}")
    return value


def whole_seconds(duration: Duration) -> int:
    return math.ceil(seconds(duration))


def unique_name(base: str) -> str:
    return f"{base[:46].rstrip('-')}-{os.urandom(6).hex()}"


def check(image: str | None, options: Options) -> None:
    """Validates the options, so that none is silently ignored."""
    if unknown := options.keys() - Options.__annotations__.keys():
        raise TypeError(f"unknown option {min(unknown)!r}")
    if (image is not None) + ("pool" in options) + ("snapshot" in options) != 1:
        raise ValueError("specify exactly one of an image, pool= and snapshot=")
    if image == "":
        raise ValueError("the image is empty")
    if "pool" in options and (unsupported := options.keys() - _CLAIM_OPTIONS):
        raise ValueError(f"{min(unsupported)}= cannot be used with pool=: the pool's template decides it")
    if isinstance(options.get("egress"), str) or isinstance(options.get("command"), str):
        raise TypeError("egress= and command= take a list")


def build_overrides(options: Options) -> Any:
    """Builds the settings that a claim may override too."""
    template = _schema.message("PodTemplateSpec", metadata={"labels": options.get("labels")})
    template.spec.exec_env.update(options.get("env", {}))
    if (expires := options.get("expires", "1h")) is not None:
        template.spec.expiry.after_seconds = whole_seconds(expires)
    if "idle" in options:
        template.spec.idle.after_seconds = whole_seconds(options["idle"])
    return template


def build_template(image: str | None, options: Options, default_network: str) -> Any:
    template = build_overrides(options)
    spec = template.spec
    spec.sandbox_class = options.get("sandbox_class", "")
    spec.runtime_class_name = options.get("runtime", "")
    spec.isolation = options.get("isolation", "")
    spec.restart_policy = "Never"
    spec.termination_grace_period_seconds = 0
    spec.automount_service_account_token = False
    spec.network.CopyFrom(_schema.message("Network", **_network.fields(options)))
    # The cluster treats an empty list as no restriction.
    default_mode = ("nat" if options["egress"] else "none") if "egress" in options else default_network
    spec.network.mode = options.get("network", default_mode)
    if "egress" in options and not options["egress"] and spec.network.mode != "none":
        raise ValueError("an empty egress= allows nothing, which needs network='none'")
    main = spec.containers.add(name="main", image_pull_policy="IfNotPresent")
    main.image = SNAPSHOT_REGISTRY + options["snapshot"] if image is None else image
    # Nodes recognize this default, and run only their init for it.
    main.command.extend(options.get("command", ["sleep", "2147483647"]))
    # Sandboxes wait most of the time, so they reserve little.
    if "cpu" in options:
        main.resources.limits.cpu = str(options["cpu"])
        main.resources.requests.cpu = "1m"
    if "memory" in options:
        main.resources.limits.memory = options["memory"]
        main.resources.requests.memory = "4Mi"
    _schema.merge(dict(options.get("spec", {})), spec)
    return template
