"""Runs stages and their preparations one at a time, and records each result as soon as it is known."""

import time
from collections.abc import Sequence
from pathlib import Path

from . import shell, source
from .results import FAILED, NOT_RUN, PASSED, Result, Results, format_duration
from .steps import Preparation, Stage, Step

# Ends a stage that hangs. Preparations have no timeout, because a build takes as long as the machine needs.
STAGE_TIMEOUT_SECONDS = 2 * 60 * 60
LOG_TAIL_LINES = 20
CHANGED_FILES_SHOWN = 10


class SourceChanged(Exception):
    """The product source changed during the run, so the packages no longer match it. Names the files."""


class Runner:
    """One run of the check, with its results in a directory."""

    def __init__(self, directory: Path) -> None:
        self._files = source.product_files()
        self.results = Results(directory, source.digest(self._files))
        self._prepared: dict[Preparation, bool] = {}

    def run(self, stages: Sequence[Stage], *, force: bool) -> bool:
        """Runs the stages that have not passed, or all with `force`. Returns False if the run was stopped early."""
        if force:
            for stage in stages:
                self.results.delete(stage)
        pending = [stage for stage in stages if not self.results.has_passed(stage)]
        # Retries come last, so that a run that is stopped repeatedly still reaches every stage.
        pending.sort(key=lambda stage: self.results.valid(stage) is not None)
        try:
            for stage in pending:
                self._run_stage(stage)
        except KeyboardInterrupt:
            report("interrupted; run it again to resume")
            return False
        except SourceChanged as names:
            report(f"stopped, because the product source has changed: {names}. Keep other files outside the checkout")
            self.results.product_digest = source.digest(source.product_files())
            return False
        return True

    def _run_stage(self, stage: Stage) -> None:
        for preparation in stage.needs:
            if not self._prepare(preparation):
                note = f"{preparation.name} failed"
                result = Result(NOT_RUN, note, 0, source.commit(), stage.command, self.results.product_digest)
                self.results.save(stage, result)
                report(f"{stage.name}: {NOT_RUN}, {note}")
                return
        self._execute(stage, STAGE_TIMEOUT_SECONDS)

    def _prepare(self, preparation: Preparation) -> bool:
        if preparation not in self._prepared:
            if not (preparation.reusable and self.results.has_passed(preparation)):
                self._execute(preparation, None)
            self._prepared[preparation] = self.results.has_passed(preparation)
        return self._prepared[preparation]

    def _execute(self, step: Step, timeout: float | None) -> None:
        log = self.results.path(step, "log")
        skipped_file = self.results.path(step, "skipped")
        skipped_file.write_text("")
        self.results.delete(step)
        commit = source.commit()
        report(f"{step.name}: running, see {log}")

        started = time.monotonic()
        variables = {"RESULTS": str(self.results.directory), "BOSS_SKIPPED": str(skipped_file)}
        failure = shell.run(step.command, log, variables, timeout)
        seconds = round(time.monotonic() - started)

        skipped = sorted(set(skipped_file.read_text(errors="replace").splitlines()))
        details = skipped
        if failure:
            status, note = FAILED, failure
            details = log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        elif skipped:
            status, note = NOT_RUN, f"skipped tests: {len(skipped)}, see {skipped_file.name}"
        else:
            status, note = PASSED, ""
        report(f"{step.name}: {status} ({format_duration(seconds)})" + "".join(f"\n    {line}" for line in details))

        # The step may have seen either source, so its result is valid for neither.
        changed = sorted({name for name, _ in source.product_files().items() ^ self._files.items()})
        digest = "" if changed else self.results.product_digest
        self.results.save(step, Result(status, note, seconds, commit, step.command, digest))
        if changed:
            raise SourceChanged(", ".join(changed[:CHANGED_FILES_SHOWN]))


def report(message: str) -> None:
    """Prints a progress message."""
    print(time.strftime("%T"), message, flush=True)
