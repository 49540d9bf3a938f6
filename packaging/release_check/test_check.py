"""Tests the release check's command line, with small stages in a temporary git repository."""

import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from .stages import STAGES
from .steps import Step

# Each step logs its name, and then runs the script of that name, if a test has written one.
PROGRAM = """
import sys
from release_check.__main__ import main
from release_check.steps import Preparation, Stage

def command(name):
    return f"echo {name} >>../ran; [ ! -e ../{name} ] || . ../{name}"

build = Preparation("build", command("build"), reusable=True)
sys.exit(main([Stage("a", command("a")), *(Stage(name, command(name), (build,)) for name in ("b-1", "b-2"))]))
"""
ALL_STEPS = ["a", "build", "b-1", "b-2"]


class CheckTest(unittest.TestCase):
    """Runs the check as a process, and reads its table."""

    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.checkout = self.directory / "checkout"
        self.results = "../results"
        self.write("checkout/src/main.rs", "first")
        git = "git -c user.name=Test -c user.email=test@localhost"
        script = f"git init -q && git add . && {git} commit -q --no-gpg-sign -m First && git rev-parse --short=7 HEAD"
        self.commit = subprocess.check_output(["sh", "-c", script], cwd=self.checkout, text=True).strip()

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def start(self, *options: str) -> subprocess.Popen[str]:
        self.write("ran", "")
        command = [sys.executable, "-B", "-c", PROGRAM, self.results, *options]
        return subprocess.Popen(command, cwd=self.checkout, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def finish(self, process: subprocess.Popen[str], status: int, ran: list[str]) -> list[str]:
        """Checks the exit status and which steps ran, and returns the column Result."""
        self.output = process.communicate(timeout=120)[0]
        self.assertEqual((process.returncode, self.ran()), (status, ran), self.output)
        return [line.split("|")[2].strip() for line in self.output.splitlines() if line.startswith("|")][2:]

    def check(self, status: int, ran: list[str], *options: str) -> list[str]:
        return self.finish(self.start(*options), status, ran)

    def ran(self) -> list[str]:
        return (self.directory / "ran").read_text().split()

    def test_it_continues_after_a_failure_and_then_repeats_only_that_stage(self) -> None:
        self.write("b-1", "echo the cause; false; true")
        self.assertEqual(self.check(1, ALL_STEPS), ["passed", "failed", "passed"])
        self.assertIn("the cause", (self.directory / "results/b-1.log").read_text())
        self.assertRegex(self.output, rf"\| a +\| passed +\| \d+m\d\ds +\| {self.commit} ")
        self.write("b-1", "")
        self.assertEqual(self.check(0, ["b-1"]), ["passed"] * 3)

    def test_an_interrupted_run_stops_its_stage_and_resumes_there(self) -> None:
        self.write("a", "false")
        self.write("b-1", "trap 'echo stopped >>../ran; exit' TERM; echo waiting >>../ran; while :; do sleep 0.05; done")
        process = self.start()
        self.addCleanup(process.terminate)
        while "waiting" not in self.ran() and process.poll() is None:
            time.sleep(0.01)
        second = subprocess.run(process.args, cwd=self.checkout, capture_output=True, text=True, check=False)
        self.assertIn("another run", second.stderr)
        process.send_signal(signal.SIGTERM)
        results = self.finish(process, 1, ["a", "build", "b-1", "waiting", "stopped"])
        self.assertEqual(results, ["failed", "not run", "not run"])
        self.write("b-1", "")
        self.assertEqual(self.check(1, ["b-1", "b-2", "a"]), ["failed", "passed", "passed"])

    def test_a_skipped_test_counts_as_not_run(self) -> None:
        self.write("a", 'echo "some_test: no KVM" >>"$BOSS_SKIPPED"')
        self.assertEqual(self.check(1, ALL_STEPS), ["not run", "passed", "passed"])
        self.assertIn("some_test: no KVM", self.output)
        self.write("a", "")
        self.check(0, ["a"])

    def test_stages_are_not_run_if_their_preparation_fails(self) -> None:
        self.write("build", "false")
        self.assertEqual(self.check(1, ["a", "build"]), ["passed", "not run", "not run"])
        self.assertIn("build failed", self.output)

    def test_stages_are_selected_by_name_or_pattern(self) -> None:
        self.assertEqual(self.check(0, ["a"], "--stage=a"), ["passed", "not run", "not run"])
        self.check(0, ["build", "b-1", "b-2"], "--stage=a b-*")
        self.check(0, ["a", "b-2"], "--stage=b-2,a", "--force")
        self.check(1, [], "--stage=a c")
        self.assertIn("no stage matches c", self.output)

    def test_only_a_change_of_the_product_invalidates_results(self) -> None:
        self.check(0, ALL_STEPS)
        for name in ("README.md", "docs/page.yaml", "src/tests.rs", "node/tests/a.rs", "chaos-tests/src/a.rs"):
            self.write(f"checkout/{name}", "new")
        self.check(0, [])
        for name in ("src/main.rs", "docs/systemd/a.service", ".ci/release", "docs/reference/configuration.md"):
            self.write(f"checkout/{name}", "new")
            self.assertEqual(self.check(0, ["a"], "--stage=a"), ["passed", "not run", "not run"])
        self.check(0, ["build", "b-1", "b-2"])

    def test_a_change_of_the_product_during_a_stage_stops_the_run(self) -> None:
        self.write("b-1", "echo second >src/main.rs")
        self.assertEqual(self.check(1, ["a", "build", "b-1"]), ["not run"] * 3)
        self.assertIn("has changed: src/main.rs.", self.output)

    def test_results_in_the_checkout_are_not_source(self) -> None:
        self.results = "results"
        self.check(0, ALL_STEPS)

    def test_a_stage_ends_with_a_run_that_is_killed(self) -> None:
        self.write("a", "trap 'echo stopped >>../ran; exit' TERM; kill -KILL $PPID; for _ in {1..600}; do sleep 0.1; done")
        self.start().communicate()
        deadline = time.monotonic() + 30
        while "stopped" not in self.ran():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)

    def test_the_real_steps_have_unique_names_and_valid_syntax(self) -> None:
        steps: list[Step] = [*STAGES, *{preparation for stage in STAGES for preparation in stage.needs}]
        self.assertEqual(len({step.name for step in steps}), len(steps))
        subprocess.run(["bash", "-n"], input="\n".join(step.command for step in steps), text=True, check=True)
