"""Runs in the sandbox: sends its argument to the model, runs the model's commands, and prints the answer."""

import json
import subprocess
import sys
import time
from http.client import HTTPException
from typing import Any
from urllib.request import Request, urlopen

URL = "http://127.0.0.1:8000/v1/chat/completions"
PARAMETERS = {"type": "object", "properties": {"command": {"type": "string"}}, "required": ["command"]}
TOOLS = [{"type": "function", "function": {"name": "shell", "parameters": PARAMETERS}}]


def complete(messages: list[dict[str, str]]) -> Any:
    body = json.dumps({"model": "scripted", "messages": messages, "tools": TOOLS}).encode()
    deadline = time.monotonic() + 50
    while True:
        try:
            with urlopen(Request(URL, body, {"Content-Type": "application/json"})) as response:
                return json.load(response)["choices"][0]["message"]
        except (OSError, HTTPException) as error:
            # A failover or an upgrade of the cluster interrupts the reverse forward.
            if time.monotonic() > deadline:
                raise
            print(f"retrying: {error}", file=sys.stderr)
            time.sleep(1)


messages = [{"role": "user", "content": sys.argv[1]}]
while (message := complete(messages)).get("tool_calls"):
    messages.append(message)
    for call in message["tool_calls"]:
        output = subprocess.getoutput(json.loads(call["function"]["arguments"])["command"])
        messages.append({"role": "tool", "tool_call_id": call["id"], "content": output})
print(message["content"])
