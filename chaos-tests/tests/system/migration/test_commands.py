"""Tests the equivalents of BoxRun's and RustBox's commands, and k9s as the terminal UI."""

import json
import os
import pty
import select
import subprocess
import termios
import unittest
from pathlib import Path

import httpx
from support import BOSSCTL, IMAGE, apply_example, bossctl, run, run_example, wait_until


class Commands(unittest.TestCase):
    def start(self, command, variables, **options):
        process = self.enterContext(subprocess.Popen(command, env=os.environ | variables, **options))
        self.addCleanup(process.kill)
        return process

    def test_gc_removes_only_selected_pods_that_ended_long_enough_ago(self):
        bossctl("create namespace gc")
        bossctl(f"run --name elsewhere {IMAGE} true")
        bossctl(f"-n gc run --name exited -l team=a {IMAGE} true")
        for name in ("running", "stopped", "suspended"):
            bossctl(f"-n gc run -d --network none --name {name} {IMAGE} sleep 600")
        bossctl("-n gc stop stopped")
        bossctl("-n gc suspend suspended")
        self.assertEqual(bossctl("-n gc gc"), "")
        for blank in ("-n", "-l"):
            self.assertIn("blank", run("gc --older-than 0", blank, "").stderr)
        self.assertEqual(bossctl("-n gc gc --older-than 0s --dry-run"), "exited (dry run)\nstopped (dry run)\n")
        self.assertEqual(bossctl("-n gc gc --older-than 0 -l team=a"), "exited\n")
        self.assertEqual(bossctl("-n gc gc --older-than 0"), "stopped\n")
        wait_until(lambda: bossctl("-n gc get pods -o name") == "pods/running\npods/suspended\n")
        bossctl("get pod elsewhere")

    def test_image_aliases_are_listed(self):
        self.assertRegex(bossctl("images --aliases"), r"\nubuntu +ubuntu:24.04\n")
        items = json.loads(bossctl("images --aliases -o json"))["items"]
        self.assertIn({"alias": "python", "image": "python:3.12-slim"}, items)

    def test_serve_reads_the_variables_of_boxrun_and_a_quota_limits_the_boxes(self):
        apply_example("boxrun.md", "boxes")
        state = Path.home() / "boxrun"
        variables = {"BOXRUN_HOST": "127.0.0.2", "BOXRUN_PORT": "9190", "BOXRUN_STATE_DIR": str(state), "BOXRUN_MAX_CPU": "4"}
        serve = self.start([BOSSCTL, "serve", "-n", "boxes"], variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        self.assertIn(b"http://127.0.0.2:9190", serve.stdout.readline())
        self.assertIn(b"BOXRUN_MAX_CPU has no effect", serve.stderr.readline())
        with httpx.Client(transport=httpx.HTTPTransport(uds=str(state / "boxrun.sock")), timeout=60) as client:
            responses = [client.post("http://localhost/v1/boxes", json={"image": IMAGE}) for _ in range(3)]
        self.assertEqual([response.json().get("code") for response in responses], [None, None, "RESOURCE_EXCEEDED"])

    def test_a_starting_pod_reserves_pull_bandwidth(self):
        self.addCleanup(bossctl, "delete pod first second")
        for name in ("first", "second"):
            spec = {"containers": [{"image": f"localhost/{name}", "imagePullPolicy": "Never"}]}
            pod = {"apiVersion": "boss.dev/v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
            bossctl("create -f -", stdin=json.dumps(pod))
        # Two unknown images of 100 MiB each.
        self.assertIn(" 20000.0 ms", run_example("original-boss.md", "Reserve pull bandwidth"))

    def test_isolate_user_maps_root_to_an_unprivileged_user(self):
        def host_uid(options):
            return bossctl(f"run --rm {options} {IMAGE} cat /proc/self/uid_map").split()[1]

        self.assertEqual(host_uid(""), "0")
        self.assertNotEqual(host_uid("--isolate-user --network none --memory 256M --cpus 0.5"), "0")

    def test_the_names_of_other_vm_runtimes_mean_microvm_with_a_warning(self):
        for alias in ("firecracker", "cloud-hypervisor", "kata-clh"):
            spec = {"sandboxClass": alias, "nodeSelector": {"absent": "label"}, "containers": [{"image": IMAGE}]}
            pod = {"apiVersion": "boss.dev/v1", "kind": "Pod", "metadata": {"name": alias}, "spec": spec}
            result = run("create -f -", stdin=json.dumps(pod))
            self.assertIn(f"class {alias} means microvm", result.stderr)
            self.assertEqual(json.loads(bossctl("get pod -o json", alias))["spec"]["sandboxClass"], "microvm")

    def test_k9s_lists_a_sandbox_and_shows_its_log(self):
        bossctl("create namespace terminal")
        bossctl(f"-n terminal run -d {IMAGE} sh -c", "echo LOGGED-LINE; sleep 600")
        home = Path.home()
        (home / "kubeconfig").write_text(bossctl("context export --kubeconfig"))
        (home / "config.yaml").write_text("k9s: {skipLatestRevCheck: true}")
        terminal, device = pty.openpty()
        termios.tcsetwinsize(device, (40, 200))
        variables = {"KUBECONFIG": str(home / "kubeconfig"), "K9S_CONFIG_DIR": str(home), "TERM": "xterm", "USER": "test"}
        command = ["setsid", "--ctty", os.environ["K9S"], "--splashless", "-n", "terminal", "--command", "pods"]
        self.start(command, variables, stdin=device, stdout=device, stderr=device)
        screen = bytearray()

        def shows(text):
            while select.select([terminal], [], [], 0)[0]:
                screen.extend(os.read(terminal, 65536))
            return text in screen

        wait_until(lambda: shows(b"Running"))
        os.write(terminal, b"l")
        wait_until(lambda: shows(b"LOGGED-LINE"))
