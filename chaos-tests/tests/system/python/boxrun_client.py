"""Tests BoxRun's published SDK against Boss. The first argument names the part to run; a failed assertion exits."""

import asyncio
import json
import os
import sys
from pathlib import Path

import httpx
import websocket
from boxrun_sdk import BoxHandle, BoxRunClient, BoxRunError

IMAGE = "localhost/shell:latest"
URL = os.environ["SERVE_URL"]
http = httpx.Client(base_url=URL, timeout=60)
EXEC_KEYS = "box_id cmd created_at env error_message exit_code finished_at id status timeout_ms workdir"


def sh(script):
    return ["sh", "-c", script]


async def assert_rejected(code, call, message=""):
    try:
        await call
    except BoxRunError as error:
        assert error.code == code and message in error.message, error
    else:
        raise AssertionError(f"expected the error {code}")


async def collect(events):
    """Returns standard output, standard error and the exit event."""
    events = [event async for event in events]
    assert [event.seq for event in events] == list(range(len(events))), events
    assert [event.type for event in events] == ["log"] * (len(events) - 1) + ["exit"], events
    text = [("".join(event.data for event in events if event.stream == stream)) for stream in ("stdout", "stderr")]
    return *text, json.loads(events[-1].data)


async def shared_box(client):
    return BoxHandle(client, await client.get_box("My_Box.1"))


async def boxes(client):
    box = await client.create(IMAGE, name="My_Box.1", env={"A": "$(HOME) $$"}, workdir="/work")
    info = box.info
    assert (info.status, info.cpu, info.memory_mb, info.disk_size_gb, info.network) == ("running", 2, 1024, 8, False), info
    assert len(info.id) == 16 and info.id.startswith("box_") and info.started_at and not info.stopped_at, info
    assert (await client.get_box("My_Box.1")).id == (await client.get_box(box.id)).id == box.id
    other = await client.create(IMAGE, network=True)
    assert [listed.id for listed in await client.list_boxes("all")] == [other.id, box.id]
    for has_network, handle in ((False, box), (True, other)):
        assert ("eth0" in (await collect(handle.exec_stream(["cat", "/proc/net/dev"])))[0]) == has_network

    await assert_rejected("NAME_ALREADY_EXISTS", client.create(IMAGE, name="My_Box.1"), "My_Box.1")
    await assert_rejected("VALIDATION_ERROR", client.create(IMAGE, cpu=0), "cpu")
    await assert_rejected("VALIDATION_ERROR", client.create(IMAGE, workdir="work"), "workdir")
    await assert_rejected("RESOURCE_EXCEEDED", client.create(IMAGE, cpu=100_000))
    await assert_rejected("IMAGE_PULL_FAILED", client.create("localhost:1/missing", name="free"))
    await assert_rejected("BOX_NOT_FOUND", client.get_box("free"))
    await assert_rejected("BOX_NOT_FOUND", client.remove_box("My_Box.1:2", force=True))
    await assert_rejected("BOX_ALREADY_RUNNING", box.start())
    await assert_rejected("BOX_ALREADY_RUNNING", box.remove())
    await other.remove(force=True)
    await assert_rejected("BOX_NOT_FOUND", other.refresh())


async def ids(client):
    if not await client.list_boxes():
        await client.create(IMAGE, name="restored")
    box = BoxHandle(client, await client.get_box("restored"))
    assert (await box.exec(["true"])).status == "succeeded"
    print(box.id)


async def execs(client):
    box = await shared_box(client)
    script = 'echo "$A $B $PWD $(id -u)"; printf "\\342\\202" >&2; sleep 0.2; printf "\\254\\377" >&2; exit 3'
    output = await collect(box.exec_stream(sh(script), env={"B": "b"}))
    assert output == ("$(HOME) $$ b /work 0\n", "€\ufffd", {"exit_code": 3}), output
    assert (await box.exec(["true"])).status == "succeeded"
    missing = await box.exec(["no-such-program"])
    assert missing.status == "failed" and missing.error_message, missing
    assert (await box.exec(sh("kill -9 $$"))).status == "failed"
    late = await box.exec(sh("echo before; sleep 600"), timeout_ms=1000)
    assert late.status == "failed" and late.exit_code != 0, late
    assert (await collect(client.exec_stream(box.id, late.id)))[0] == "before\n"
    await assert_rejected("VALIDATION_ERROR", box.exec([]), "cmd")
    await assert_rejected("EXEC_NOT_FOUND", client.get_exec(box.id, "exec_000000000000"))

    running = await client.start_exec(box.id, ["sleep", "600"])
    cancel = f"/v1/boxes/{box.id}/exec/{running.id}:cancel"
    assert running.status == "running" and http.post(cancel).json()["status"] == "canceled"
    assert http.post(cancel).json()["code"] == "EXEC_ALREADY_FINISHED"
    assert (await collect(client.exec_stream(box.id, running.id)))[2]["exit_code"] is None
    listed = http.get(f"/v1/boxes/{box.id}/execs").json()
    assert (listed[-1]["id"], listed[-1]["status"]) == (running.id, "canceled"), listed
    assert all(sorted(item) == EXEC_KEYS.split() for item in listed), listed


async def files(client):
    box = await shared_box(client)
    contents = os.urandom(5 << 20)
    Path("sent").write_bytes(contents)
    await box.upload("sent", "/tmp/new/file")
    await box.download("/tmp/new/file", "received")
    assert Path("received").read_bytes() == contents
    await assert_rejected("RUNTIME_ERROR", box.download("/missing", "received"))
    upload = f"/v1/boxes/{box.id}/files/upload"
    file_first = [("file", ("a", b"late")), ("dest", (None, "/work/late"))]
    assert http.post(upload, files=file_first).json() == {"ok": True, "dest": "/work/late"}
    assert http.post(upload, files=file_first[:1]).status_code == 400
    assert "boxrun" not in (await collect(box.exec_stream(["ls", "-a", "/"])))[0]


async def terminal(client):
    box = await shared_box(client)

    def attach(name):
        return websocket.create_connection(
            f"ws{URL[4:]}/v1/boxes/{name}/attach?shell=/bin/sh&rows=30", suppress_origin=True, timeout=60
        )

    def read_until(socket, text):
        received = b""
        while text not in received:
            received += socket.recv()

    socket = attach(box.id)
    socket.send_binary(b"busybox stty size\n")
    read_until(socket, b"30 80")
    socket.send(json.dumps({"type": "resize", "cols": 100, "rows": 40}))
    socket.send_binary(b"busybox stty size; exit 7\n")
    read_until(socket, b"40 100")
    while isinstance(last := socket.recv(), bytes):
        pass
    assert json.loads(last) == {"type": "exit", "code": 7}, last
    assert json.loads(attach("missing").recv())["code"] == "BOX_NOT_FOUND"

    socket = attach(box.id)
    socket.send_binary(b"echo $$ > /pid; echo $((6 * 7)); exec sleep 600\n")
    read_until(socket, b"42")
    socket.close()
    exited = await box.exec(sh("while [ -e /proc/$(cat /pid) ]; do sleep 0.05; done"), timeout_ms=30_000)
    assert exited.status == "succeeded", exited


async def stops(client):
    box = await shared_box(client)
    earlier = next(item["id"] for item in http.get(f"/v1/boxes/{box.id}/execs").json() if item["timeout_ms"] == 1000)
    running = await client.start_exec(box.id, ["sleep", "600"])
    stopped = await box.stop()
    assert stopped.status == "stopped" and stopped.stopped_at, stopped
    await assert_rejected("BOX_NOT_RUNNING", box.stop())
    await assert_rejected("BOX_NOT_RUNNING", box.exec(["true"]))
    await assert_rejected("BOX_NOT_RUNNING", box.upload("sent", "/file"))
    assert (await client.get_exec(box.id, running.id)).status in ("canceled", "failed")
    assert await client.gc() == 0
    assert (await box.start()).stopped_at is None
    assert (await collect(box.exec_stream(["cat", "late"])))[0] == "late"
    assert (await collect(client.exec_stream(box.id, earlier)))[0] == "before\n"
    await box.stop()
    assert await client.gc(older_than=0) == 1
    await (await client.create(IMAGE, name="My_Box.1")).remove(force=True)


async def elsewhere(_):
    """Tests requests that the SDK lacks, then a run over the Unix socket and one over a server's API port."""
    assert http.get("/v1/info").json()["max_cpu"] > 0
    assert http.post("/v1/boxes/a:pause").status_code == 400
    unknown = http.post("/v1/boxes", json={"image": IMAGE, "gpu": 1})
    assert unknown.status_code == 422 and "gpu" in unknown.text, unknown.text

    server = os.environ["SERVER"]
    for url in (f"http+unix://{os.environ['SERVE_SOCKET']}", f"https://default:{os.environ['TOKEN']}@{server}"):
        async with BoxRunClient(url) as client:
            run = await client.run(IMAGE, sh("echo $A; echo b >&2; exit 3"), env={"A": "a"})
            assert (run.exit_code, run.stdout, run.stderr, run.error_message) == (3, "a\n", "b\n", None), run
            assert await client.list_boxes() == []
    async with BoxRunClient(f"https://{server}") as client:
        await assert_rejected("UNAUTHENTICATED", client.list_boxes())


async def follow(client):
    """Follows an exec that ends once /end exists in its box."""
    box = await client.create(IMAGE, name="survivor")
    script = "echo before; until [ -e /end ]; do sleep 0.1; done; echo after"
    async for event in box.exec_stream(sh(script)):
        print(event.data.strip(), flush=True)


async def end(client):
    assert (await client.start_exec("survivor", sh(": > /end"))).status != "failed"


async def replay(client):
    first = http.get("/v1/boxes/survivor/execs").json()[0]
    assert await collect(client.exec_stream("survivor", first["id"])) == ("before\nafter\n", "", {"exit_code": 0})
    await client.remove_box("survivor", force=True)


async def main(part):
    async with BoxRunClient(URL) as client:
        await part(client)


asyncio.run(main(globals()[sys.argv[1]]))
