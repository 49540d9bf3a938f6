"""Tests that E2B's pause, fork and snapshot keep the memory on a node that supports checkpoints."""

import os
import subprocess
import unittest

import e2b
from e2b_code_interpreter import Sandbox


class Memory(unittest.TestCase):
    def test_variables_survive_a_pause_a_fork_and_a_snapshot(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        box.run_code("kept = 42")
        box.pause()
        listed = subprocess.check_output([os.environ["BOSSCTL"], "get", "pod", box.sandbox_id], text=True)
        self.assertIn("Hibernated", listed)
        self.assertRaises(e2b.SandboxException, box.commands.run, "true")
        self.assertEqual(box.get_info().state, e2b.SandboxState.PAUSED)
        box.connect()
        [fork] = box.fork(count=1)
        self.addCleanup(fork.kill)
        restored = Sandbox.create(box.create_snapshot().snapshot_id)
        self.addCleanup(restored.kill)
        self.assertEqual([copy.run_code("kept").text for copy in [box, fork, restored]], ["42"] * 3)


unittest.main()
