"""Uses `bossctl mcp` as an MCP host does. Prints the name of the one sandbox that it asks to keep."""

import asyncio
import json
import os
import sys

from mcp import Client, StdioServerParameters

bossctl, image = sys.argv[1:]


async def session(client):
    used = set()

    async def call(tool, fails=False, **arguments):
        used.add(tool)
        result = await client.call_tool(tool, arguments)
        assert result.is_error == fails, (tool, result)
        return result.content[0].text

    box = await call("create_sandbox", env={"WHO": "ann"})

    async def run(command, **arguments):
        return await call("run_command", sandbox=box, command=command, **arguments)

    output = await run("echo hello $WHO; exit 3")
    assert "exit code 3" in output and "hello ann" in output, output
    assert "killed after 1 seconds" in await run("sleep 600", timeout_seconds=1, fails=True)
    huge = await run("busybox seq 200000")
    assert len(huge) < 40_000 and "\n1\n" in huge and "200000" in huge and "bytes" in huge, huge

    await call("write_file", sandbox=box, path="/d/f", content="é\n")
    assert await call("read_file", sandbox=box, path="/d/f") == "é\n"
    assert "absolute" in await call("write_file", sandbox=box, path="~/f", content="", fails=True)
    await call("read_file", sandbox=box, path="/missing", fails=True)
    assert "pth" in await call("read_file", sandbox=box, pth="/d/f", fails=True)
    assert "no sandbox" in await call("delete_sandbox", sandbox="other", fails=True)
    assert f"8080-{box}.default.boss.localhost" in await call("get_port_url", sandbox=box, port=8080)

    cancelled = asyncio.create_task(run("echo $$ > /pid; exec sleep 600", timeout_seconds=600))
    await run("until test -s /pid; do sleep 0.05; done")
    cancelled.cancel()
    await run("while kill -0 $(cat /pid); do sleep 0.05; done", timeout_seconds=20)

    script = "echo asking; read answer; echo $answer; exit 4"
    pipe = asyncio.subprocess.PIPE
    other = await asyncio.create_subprocess_exec(bossctl, "exec", "-i", box, "--", "sh", "-c", script, stdin=pipe, stdout=pipe)
    assert other.stdout
    await other.stdout.readline()
    (id,) = (item["id"] for item in json.loads(await call("list_processes", sandbox=box)) if script in item["command"])
    assert "still running; continue with offset 7" in await call("wait_process", sandbox=box, id=id, timeout_seconds=1)
    assert await call("wait_process", sandbox=box, id=id, offset=7, input="yes\n") == "exit code 4\n--- stdout\nyes\n"
    assert await other.wait() == 4

    for verb in ("create", "restore"):
        process = await asyncio.create_subprocess_exec(bossctl, "snapshot", verb, box, "saved", stdout=sys.stderr)
        assert await process.wait() == 0
    assert await call("read_file", sandbox=box, path="/d/f") == "é\n"

    first, second = (await call("fork_sandbox", sandbox=box, count=2)).split()
    assert await call("read_file", sandbox=first, path="/d/f") == "é\n"
    await call("delete_sandbox", sandbox=first)
    kept = await call("create_sandbox", keep=True)
    listed = {item["name"]: item["kept"] for item in json.loads(await call("list_sandboxes"))}
    assert listed == {box: False, second: False, kept: True}, listed

    reset = await asyncio.create_subprocess_exec(bossctl, "reset", box, stdout=sys.stderr)
    assert await reset.wait() == 0
    assert "no sandbox" in await run("true", fails=True)
    (recreated,) = {item["name"] for item in json.loads(await call("list_sandboxes"))} - {second, kept}
    await call("delete_sandbox", sandbox=recreated)
    assert used == {tool.name for tool in (await client.list_tools()).tools}
    print(kept)


async def main():
    server = StdioServerParameters(command=bossctl, args=["mcp", "--image", image], env=dict(os.environ))
    async with Client(server) as client:
        await session(client)


asyncio.run(main())
