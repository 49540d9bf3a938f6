"""Credentials through bossctl, the Python SDK and MCP, and the network options of E2B's SDK."""

import asyncio
import json
import os
import shlex
import unittest
from pathlib import Path

import boss_sdk
import e2b
import mcp
import outside
from cases import BOSSCTL, Case, bossctl, create_secret, eventually
from outside import ECHO, SOCKS, A, B

PYTHON = "localhost/python:latest"
CREDENTIAL = "KEY=secret/api:key@a.test"
FETCH = """import http.client, os
server = http.client.HTTPSConnection("a.test")
server.request("GET", "/", headers={"X-Api-Key": os.environ.get("KEY", "none")})
print(server.getresponse().read().decode())"""
FETCH_COMMAND = shlex.join(["python3", "-c", FETCH])


class Clients(Case):
    @classmethod
    def setUpClass(cls):
        bossctl("image", "import", os.environ["PYTHON_IMAGE"])
        create_secret("api", key="real-value")

    def test_bossctl_and_the_sdk_add_a_credential(self):
        self.assertIn("real-value", bossctl("run", "--rm", "--credential", CREDENTIAL, PYTHON, "python3", "-c", FETCH))
        box = self.create(PYTHON, credentials=[boss_sdk.Credential(env="KEY", secret="api", key="key", hosts=["a.test"])])
        self.assertIn("real-value", box.run(FETCH_COMMAND, check=True).stdout)
        self.assertNotIn("real-value", box.run("echo $KEY").stdout)

    def test_mcp_sandboxes_get_the_credential_of_the_server(self):
        async def fetch():
            server = mcp.StdioServerParameters(command=BOSSCTL, args=["mcp", "--image", PYTHON, "--credential", CREDENTIAL], env=dict(os.environ))
            async with mcp.Client(server) as client:
                box = (await client.call_tool("create_sandbox", {})).content[0].text
                return (await client.call_tool("run_command", {"sandbox": box, "command": FETCH_COMMAND})).content[0].text

        self.assertIn("real-value", asyncio.run(fetch()))

    def test_e2b_update_network_replaces_all_rules(self):
        box = self.enterContext(e2b.Sandbox.create(network={"deny_out": ["203.0.113.0/24"], "allow_out": [A]}))
        script = f"for host in {A} {B}; do (exec 3<>/dev/tcp/$host/{ECHO} && echo $host >&3 && read line <&3 && echo $line); done; true"
        self.assertEqual(box.commands.run(script).stdout.split(), [A])
        proxy = {"address": f"{B}:{SOCKS}", "username": "bob", "password": "two"}
        for update, expected in [({"allow_internet_access": False}, []), ({}, [A, B]), ({"deny_out": [A], "egress_proxy": proxy}, [B])]:
            box.update_network(update)
            self.assertEqual(box.commands.run(script).stdout.split(), expected)
        self.assertIn((b"bob", b"two"), outside.logins)
        self.assertEqual(box.get_info().network, {"deny_out": [A], "egress_proxy": {"address": proxy["address"], "username": "bob"}})

    def test_e2b_header_rules_use_secrets_and_outlive_the_source_of_a_fork(self):
        def rules(value):
            return {"rules": {"a.test": [{"transform": {"headers": {"X-Api-Key": value}}}]}}

        def received(box):
            return json.loads(box.commands.run(FETCH_COMMAND).stdout)["x-api-key"]

        named = e2b.Secret.create("Open_AI", "first", metadata={"team": "a"})
        hidden = e2b.Secret.create("hidden", "other", randomized_placeholder=True)
        self.assertEqual({secret.name for secret in e2b.Secret.list().next_items()}, {"open_ai", "hidden"})
        self.assertRaisesRegex(e2b.SandboxException, "not found", e2b.Sandbox.create, network=rules(e2b.Secret.fill("hidden")))
        network = rules(f"literal-text {e2b.Secret.fill('open_ai')}")
        with e2b.Sandbox.create(network=network) as box:
            self.assertEqual(received(box), "literal-text first")
            self.assertEqual(box.get_info().network, network)
            self.assertNotIn("literal-text", bossctl("get", "pod", box.sandbox_id, "-o", "json"))
            [fork] = box.fork(count=1)
            updated = e2b.Secret.update(named.secret_id, "second")
            self.assertEqual((updated.version, updated.metadata), (2, {"team": "a"}))
            self.assertRaisesRegex(e2b.SandboxException, "b.test", box.update_network, {"rules": {"b.test": []}})
            box.update_network({})
            box.update_network(rules(e2b.Secret.fill(hidden)))
            self.assertEqual(received(box), "other")
        eventually(lambda: received(fork) == "literal-text second")
        fork.kill()
        self.assertEqual([e2b.Secret.destroy("open_ai") for _ in range(2)], [True, False])
        eventually(lambda: "e2b-network" not in bossctl("get", "secrets", "-o", "name"))


if __name__ == "__main__":
    outside.start(Path.cwd())
    unittest.main()
