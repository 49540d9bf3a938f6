"""Tests the Makefile's handling of paths, and its names of earlier releases."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).parents[2]


class MakefileTest(unittest.TestCase):
    """Runs a copy of the Makefile in a directory whose path has a space and a quote."""

    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.checkout = self.directory / "my team's checkout"
        (self.checkout / "packaging").mkdir(parents=True)
        for name in ("Makefile", "packaging/aliases.mk"):
            shutil.copy(ROOT / name, self.checkout / name)

    def make(self, *arguments: str) -> str:
        environment = {"PATH": "/usr/bin:/bin", "HOME": str(self.directory)}
        return subprocess.check_output(["make", *arguments], cwd=self.checkout, env=environment, text=True, stderr=subprocess.STDOUT)

    def test_clean_dev_deletes_only_the_state_directory(self) -> None:
        (self.directory / "my").mkdir()
        for state, arguments in [(self.checkout / ".boss-dev", []), (self.directory / "a b", ["BOSS_DEV_DIR=~/a b"])]:
            state.mkdir()
            self.make("clean-dev", *arguments)
            self.assertEqual(sorted(self.directory.iterdir()), [self.directory / "my", self.checkout])
            self.assertFalse(state.exists())

    def test_each_alias_runs_a_command(self) -> None:
        aliases = self.make("--eval=names: ; @echo $(ALIASES)", "names").split()
        self.assertIn("soak-episodes", aliases)
        for alias in aliases:
            self.assertNotIn("Nothing to be done", self.make("--dry-run", alias), alias)
