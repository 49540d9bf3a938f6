// Connects the VNC client to a command in the container, over the exec WebSocket of the Kubernetes API.

import { apiUrl } from "../api/http.ts";
import type { Target } from "../api/types.ts";
import { BYTES_MAX, VncClient } from "./vnc.ts";

/** The command that serves VNC on its standard input and output. */
export const COMMAND = "vnc-stdio";
const CHANNEL = { stdin: 0, stdout: 1, stderr: 2, status: 3 };
const STDERR_CHARACTERS = 300;

export function connect({ namespace, name, container }: Target, canvas: HTMLCanvasElement) {
  const query = { container, command: COMMAND, stdin: true, stdout: true, stderr: true };
  const path = apiUrl(`rest/api/v1/namespaces/${namespace}/pods/${name}/exec`, query);
  const socket = new WebSocket(location.origin.replace("http", "ws") + path, "v5.channel.k8s.io");
  socket.binaryType = "arraybuffer";
  let stderr = "";
  let status: { message?: string } = {};
  const start = (output: ReadableStreamDefaultController<Uint8Array>) => {
    socket.onmessage = ({ data }: MessageEvent<ArrayBuffer>) => {
      const [channel] = new Uint8Array(data);
      const bytes = new Uint8Array(data, 1);
      if (channel === CHANNEL.stdout) output.enqueue(bytes);
      if (channel === CHANNEL.stderr) stderr = (stderr + new TextDecoder().decode(bytes)).slice(-STDERR_CHARACTERS);
      if (channel === CHANNEL.status) status = JSON.parse(new TextDecoder().decode(bytes)) as typeof status;
      if ((output.desiredSize ?? 0) < 0) socket.close();
    };
    socket.onclose = () => output.error(new Error(stderr.trim() || status.message || "The connection was closed."));
  };
  const input = new ReadableStream<Uint8Array>({ start }, { highWaterMark: BYTES_MAX, size: (bytes) => bytes.length });
  const client = new VncClient(canvas, input, (bytes) => {
    if (socket.readyState === WebSocket.OPEN) socket.send(Uint8Array.of(CHANNEL.stdin, ...bytes));
  });
  return { client, close: () => socket.close() };
}
