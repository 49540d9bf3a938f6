"""The records of existing and deleted sandboxes."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from . import _schema
from ._transport import Transport

_PAGE_RECORDS_MAX = 500


@dataclass(frozen=True)
class RecordedEvent:
    """A step of a sandbox's life cycle."""

    time: datetime
    type: str
    reason: str
    user: str
    node: str


@dataclass(frozen=True)
class RecordedCommand:
    """A command and the end of its output. `exit_code` is None while it runs, and if it is unknown."""

    args: list[str]
    state: str
    exit_code: int | None
    output: bytes


@dataclass(frozen=True)
class RecordedContainer:
    """The usage of a container, and the end of its log."""

    name: str
    peak_memory_bytes: int
    peak_cpu_millicores: int
    cpu_seconds: float
    oom_kills: int
    log: bytes


@dataclass(frozen=True)
class SandboxRecord:
    """What `bossctl history` shows. `reason` is empty until the sandbox ends; `warnings` explains missing parts."""

    id: str
    name: str
    labels: Mapping[str, str]
    creator: str
    created_at: datetime
    state: str
    reason: str
    message: str
    exit_code: int | None
    events: list[RecordedEvent]
    containers: list[RecordedContainer]
    commands: list[RecordedCommand]
    warnings: list[str]
    metadata: Mapping[str, str] = field(default_factory=dict)


async def list_records(transport: Transport, namespace: str, selector: str, limit: int) -> list[SandboxRecord]:
    records: list[SandboxRecord] = []
    size = min(2 * limit, _PAGE_RECORDS_MAX)
    start = 0
    while len(records) < limit:
        page = await transport.read("History/List", namespace=namespace, label_selector=selector, limit=size, from_revision=start)
        records += map(parse_record, page.records)
        if not (start := page.next_revision):
            break
    return records[:limit]


def parse_record(record: Any) -> SandboxRecord:
    return SandboxRecord(
        record.id,
        record.name,
        dict(record.labels),
        record.creator,
        _time(record.created_at),
        record.state,
        record.reason,
        record.message,
        _exit_code(record),
        [RecordedEvent(_time(event.time), event.type, event.reason, event.user, event.node_name) for event in record.events],
        [_container(container) for container in record.containers],
        [_command(recorded.command, recorded.output) for recorded in record.commands],
        list(record.warnings),
        dict(record.metadata),
    )


def _container(container: Any) -> RecordedContainer:
    return RecordedContainer(
        container.name,
        container.peak_memory_bytes,
        container.peak_cpu_millicores,
        container.cpu_micros / 1e6,
        container.oom_kills,
        b"".join(line.content + (b"" if line.partial else b"\n") for line in container.log),
    )


def _command(command: Any, output: bytes) -> RecordedCommand:
    return RecordedCommand(list(command.spec.args), _schema.enum_name(command, "state"), _exit_code(command), output)


def _exit_code(message: Any) -> int | None:
    return int(message.exit_code) if message.HasField("exit_code") else None


def _time(timestamp: Any) -> datetime:
    return datetime.fromtimestamp(timestamp.seconds + timestamp.nanos / 1e9, UTC)
