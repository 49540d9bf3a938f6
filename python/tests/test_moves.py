"""Tests hibernation, moves and forks with memory. Needs two nodes that support checkpoints."""

import unittest

from boss_sdk import Sandbox

IMAGE = "localhost/shell:latest"
# Keeps its count in memory only.
COUNTER = "n=0; while read line; do n=$((n + 1)); echo $n; done"


class MovesTest(unittest.TestCase):
    def test_a_command_continues_after_a_hibernation_and_a_move(self) -> None:
        with Sandbox(IMAGE) as box:
            counter = box.start(COUNTER, stdin=True)
            node = box.manifest()["spec"]["nodeName"]

            def hibernate_and_resume() -> None:
                box.hibernate()
                box.resume()

            def move() -> None:
                self.assertNotEqual(box.move(), node)

            for count, step in enumerate([box.hibernate, hibernate_and_resume, move], start=1):
                step()
                counter.write("\n")
                self.assertEqual(next(counter).data, b"%d\n" % count)

    def test_a_fork_has_the_size_that_its_source_was_resized_to(self) -> None:
        with Sandbox(IMAGE, memory="64Mi") as box:
            box.resize(cpu=0.5, cpu_request="1m", memory="96Mi")
            with box.fork()[0] as fork:
                resources = fork.manifest()["status"]["containerStatuses"][0]["resources"]
                self.assertEqual(resources, {"limits": {"cpu": "500m", "memory": "96Mi"}, "requests": {"cpu": "1m", "memory": "4Mi"}})

    def test_a_fork_with_memory_has_the_processes_of_its_source(self) -> None:
        with Sandbox(IMAGE) as box:
            box.start("sleep 600")
            with box.fork(memory=True)[0] as fork:
                self.assertIn("sleep 600", fork.run("busybox ps").stdout)


if __name__ == "__main__":
    unittest.main()
