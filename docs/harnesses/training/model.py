"""A scripted model with OpenAI's chat API, on port 8000.

It passes the prompt's text between backticks to the first tool, and then answers with that tool's output.
"""

import json
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


def reply(request: dict[str, Any]) -> dict[str, Any]:
    last = request["messages"][-1]
    if last["role"] == "tool":
        return {"role": "assistant", "content": last["content"].strip()}
    tool = request["tools"][0]["function"]
    arguments = {tool["parameters"]["required"][0]: last["content"].split("`")[1]}
    function = {"name": tool["name"], "arguments": json.dumps(arguments)}
    call = {"index": 0, "id": uuid.uuid4().hex, "type": "function", "function": function}
    return {"role": "assistant", "content": None, "tool_calls": [call]}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        message = reply(request)
        is_stream = request.get("stream")
        reason = "tool_calls" if "tool_calls" in message else "stop"
        completion = {
            "id": uuid.uuid4().hex,
            "object": "chat.completion.chunk" if is_stream else "chat.completion",
            "created": 0,
            "model": request["model"],
            "choices": [{"index": 0, "delta" if is_stream else "message": message, "finish_reason": reason}],
            "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
        }
        body = json.dumps(completion)
        if is_stream:
            body = f"data: {body}\n\ndata: [DONE]\n\n"
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream" if is_stream else "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


class Gateway(ThreadingHTTPServer):
    # The default of 5 drops connections when many episodes start at once.
    request_queue_size = 1024

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 8000), Handler)


if __name__ == "__main__":
    Gateway().serve_forever()
