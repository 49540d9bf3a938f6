"""Works until the file `stop` exists, while the system test kills servers and the agent. Nothing may be lost or done twice."""

import itertools
from pathlib import Path

from boss_sdk import Sandbox

IMAGE = "localhost/shell:latest"

with Sandbox(IMAGE) as box:
    echo = box.start("cat", stdin=True)
    for rounds in itertools.count(1):
        box.run("echo >> /count", check=True)
        echo.write(f"{rounds}\n")
        assert next(echo).data == f"{rounds}\n".encode()
        with Sandbox(IMAGE, labels={"test": "failover"}) as other:
            other.files.write("/f", str(rounds))
            assert other.files.read_text("/f") == str(rounds)
        print("round", flush=True)
        if Path("stop").exists():
            break
    assert box.files.stat("/count").size == rounds
    assert Sandbox.list("test=failover") == []
