"""Stores the result of each step in a file of its own, and formats the table."""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from .steps import Stage, Step

PASSED = "passed"
FAILED = "failed"
NOT_RUN = "not run"
# A stage that takes longer should be split. It is not stopped, because its result is still needed.
STAGE_MINUTES_MAX = 45


@dataclass(frozen=True)
class Result:
    """The outcome of a step, and what it was run on."""

    status: str
    note: str
    seconds: int
    commit: str
    command: str
    product_digest: str


@dataclass
class Results:
    """The results in a directory. Only those of this product source and of a step's present command are valid."""

    directory: Path
    product_digest: str

    def path(self, step: Step, suffix: str) -> Path:
        """Returns the path of one of the step's files."""
        return self.directory / f"{step.name}.{suffix}"

    def save(self, step: Step, result: Result) -> None:
        """Replaces the step's result atomically."""
        partial = self.path(step, "partial")
        partial.write_text(json.dumps(asdict(result), indent=2) + "\n")
        partial.replace(self.path(step, "json"))

    def delete(self, step: Step) -> None:
        """Deletes the step's result, if it has one."""
        self.path(step, "json").unlink(missing_ok=True)

    def latest(self, step: Step) -> Result | None:
        """Returns the step's result, even if it is out of date."""
        try:
            return Result(**json.loads(self.path(step, "json").read_text()))
        except (FileNotFoundError, TypeError, ValueError):
            return None

    def valid(self, step: Step) -> Result | None:
        """Returns the step's result, unless it is out of date."""
        result = self.latest(step)
        if result and (result.product_digest, result.command) == (self.product_digest, step.command):
            return result
        return None

    def has_passed(self, step: Step) -> bool:
        """Returns whether the step has a valid result that is a pass."""
        result = self.valid(step)
        return result is not None and result.status == PASSED

    def table(self, stages: Sequence[Stage]) -> str:
        """Returns a Markdown table with a row for each stage."""
        rows = [("Stage", "Result", "Time", "Commit", "Note"), *map(self._row, stages)]
        widths = [max(map(len, column)) for column in zip(*rows)]
        lines = ["| " + " | ".join(map(str.ljust, row, widths)) + " |" for row in rows]
        lines.insert(1, "|" + "|".join("-" * (width + 2) for width in widths) + "|")
        return "\n" + "\n".join(lines) + "\n"

    def _row(self, stage: Stage) -> tuple[str, str, str, str, str]:
        result = self.latest(stage)
        if result is None:
            return stage.name, NOT_RUN, "", "", ""
        duration = format_duration(result.seconds)
        if self.valid(stage) is None:
            return stage.name, NOT_RUN, "", "", f"out of date: {result.status} at {result.commit} in {duration}"
        notes = [result.note] if result.note else []
        if result.seconds > STAGE_MINUTES_MAX * 60:
            notes.append(f"over {STAGE_MINUTES_MAX} minutes: split this stage")
        return stage.name, result.status, duration, result.commit, "; ".join(notes)


def format_duration(seconds: int) -> str:
    """Formats a duration like `12m05s`."""
    return f"{seconds // 60}m{seconds % 60:02}s"
