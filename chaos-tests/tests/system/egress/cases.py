"""Changes of egress rules, the egress log and bandwidth limits, through bossctl and the Python SDK."""

import asyncio
import dataclasses
import json
import os
import subprocess
import time
import unittest
from pathlib import Path

import boss_sdk
import outside
from outside import DOWNLOAD, ECHO, PAYLOAD_BYTES, SOCKS, UPLOAD, V6, A, B

BOSSCTL = os.environ["BOSSCTL"]
SHELL = "localhost/shell:latest"
VIEWER = """apiVersion: boss.dev/v1
kind: RoleBinding
metadata: {name: vera}
roleRef: {kind: ClusterRole, name: view}
subjects: [{kind: User, name: vera}]"""


def bossctl(*args, input=None):
    return subprocess.run([BOSSCTL, *args], input=input, stdout=subprocess.PIPE, text=True, check=True).stdout


def create_secret(name, **data):
    bossctl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}))


def eventually(condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.1)


def reaches(box, host):
    return box.run(f"echo hello | busybox nc {host} {ECHO}", timeout=60).stdout == "hello\n"


async def open_with_own_token(config, name):
    """Uses the SDK's transport, because a sandbox token cannot even get a handle."""
    target = {"namespace": "default", "name": name}
    signed = await boss_sdk.AsyncClient()._transport.read("Tokens/CreateForSandbox", **target)
    own = boss_sdk.AsyncClient(dataclasses.replace(config, token=signed.token.token))
    await own._transport.read("Sandboxes/UpdateNetwork", sandbox=target, update_mask=["egress"])


class Case(unittest.TestCase):
    def create(self, image=SHELL, **options):
        return self.enterContext(boss_sdk.Sandbox(image, network="nat", **options))

    def connect(self, box, host):
        connection = box.start(["busybox", "nc", host, str(ECHO)], stdin=True, timeout=120)
        self.assert_open(connection)
        return connection

    def assert_open(self, connection):
        connection.write("\n")
        self.assertEqual(next(connection).data, b"\n")


class Container(Case):
    """What depends on the sandbox's network stack."""

    def test_a_change_ends_idle_connections_that_it_forbids_and_keeps_the_others(self):
        box = self.create()
        kept, *ended = [self.connect(box, host) for host in ["a.test", "b.test", V6]]
        box.update_network(egress=[f"a.test:{ECHO}"])
        self.assertEqual([reaches(box, host) for host in [B, A, "b.test", V6]], [False, True, False, False])
        for connection in ended:
            connection.wait()
        self.assert_open(kept)

        box.update_network(egress=["b.test"])
        self.assertEqual([reaches(box, host) for host in [A, "b.test"]], [False, True])
        kept.wait()
        log = {(entry.allowed, entry.protocol, entry.name, entry.address) for entry in box.egress_log()}
        self.assertLessEqual({(True, "TCP", "a.test", A), (False, "TCP", "a.test", A), (False, "DNS", "b.test", ""), (False, "TCP", "", V6)}, log)

    def test_bandwidth_is_limited_in_both_directions(self):
        box = self.create(spec={"resources": {"limits": {"networkBandwidth": "8M"}}})
        for command in [f"busybox nc {A} {DOWNLOAD} | busybox wc -c", f"busybox head -c {PAYLOAD_BYTES} /dev/zero | busybox nc {A} {UPLOAD}"]:
            started = time.monotonic()
            self.assertEqual(int(box.run(command, timeout=120).stdout), PAYLOAD_BYTES)
            self.assertGreater(time.monotonic() - started, 0.45)


class Gvisor(Container):
    def create(self, image=SHELL, **options):
        return super().create(image, runtime="gvisor", **options)


class Microvm(Container):
    def create(self, image=SHELL, **options):
        return super().create(image, sandbox_class="microvm", **options)


class Rules(Case):
    def test_a_deny_list_overrides_the_egress_list_and_is_kept_by_forks_and_restarts(self):
        box = self.create(deny=[f"{B}:{ECHO}"])
        self.assertEqual([reaches(box, host) for host in ["a.test", "b.test"]], [True, False])
        connection = self.connect(box, "a.test")
        bossctl("egress", box.name, "--allow", "*.test", "--deny", "a.test")
        connection.wait()
        fork = self.enterContext(box.fork()[0])
        bossctl("restart", box.name)
        for sandbox in [box, fork]:
            self.assertEqual([reaches(sandbox, host) for host in ["a.test", A, "b.test"]], [False, False, True])
        bossctl("patch", "pod", box.name, "-p", json.dumps({"spec": {"network": {"deny": None}}}))
        eventually(lambda: reaches(box, "a.test"))

    def test_the_log_can_be_followed_and_outlives_the_program(self):
        bossctl("run", "-d", "--name", "build", "--egress", "a.test", SHELL, "sh", "-c", "until [ -e /go ]; do sleep 0.1; done; busybox nc b.test 7")
        with subprocess.Popen([BOSSCTL, "egress", "build", "-f"], stdout=subprocess.PIPE, text=True) as follower:
            assert follower.stdout
            self.assertIn("VERDICT", follower.stdout.readline())
            # The pod may exit before the command has reported its own exit.
            subprocess.run([BOSSCTL, "exec", "build", "--", "sh", "-c", ": >/go"], check=False)
            self.assertRegex(follower.stdout.read(), r"refused +DNS +- +b\.test\n")
        self.assertEqual(json.loads(bossctl("egress", "build", "--refused", "-o", "json"))["name"], "b.test")

    def test_a_change_needs_the_permission_and_valid_rules(self):
        box = self.create(egress=["none"])
        bossctl("apply", "-f", "-", input=VIEWER)
        config = dataclasses.replace(boss_sdk.Config.load(), token=os.environ["USER_TOKEN"], token_file=None, certificate=None, key=None)
        seen = boss_sdk.Sandbox.get(box.name, client=boss_sdk.Client(config))
        self.assertEqual(seen.egress_log(), [])
        self.assertRaisesRegex(boss_sdk.PermissionDenied, "update", seen.update_network, egress=["internet"])
        self.assertRaisesRegex(boss_sdk.PermissionDenied, "sandbox token", asyncio.run, open_with_own_token(config, box.name))
        for deny in [["a.test:80"], ["internet"], ["a b"], [A] * 1025]:
            self.assertRaisesRegex(boss_sdk.ApiError, "spec.network.deny", box.update_network, egress=["internet"], deny=deny)
        self.assertFalse(reaches(box, A))

    def test_a_change_of_the_upstream_proxy_ends_the_connections_on_the_old_path(self):
        create_secret("login", username="ann", password="one")
        box = self.create()
        direct = self.connect(box, A)
        box.update_network(proxy=boss_sdk.Proxy(f"socks5://{B}:{SOCKS}", secret="login"))
        direct.wait()
        denied, proxied = self.connect(box, B), self.connect(box, A)
        self.assertIn((b"ann", b"one"), outside.logins)
        box.update_network(egress=[A])
        denied.wait()
        self.assert_open(proxied)
        bossctl("egress", box.name, "--proxy", "none")
        proxied.wait()
        self.assertTrue(reaches(box, A))


if __name__ == "__main__":
    outside.start(Path.cwd())
    unittest.main()
