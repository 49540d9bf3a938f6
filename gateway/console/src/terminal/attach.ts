// Connects a terminal emulator to a command. Only types come from xterm.js here, so that it is loaded on demand.

import type { Terminal } from "@xterm/xterm";
import { followCommand, replayOffset } from "../api/commands.ts";
import { call, problemOf, type Problem } from "../api/http.ts";
import type { Command, CommandData, Target } from "../api/types.ts";
import { fromBase64, toBase64 } from "../model/format.ts";

type Module = typeof import("./emulator.ts");

const INPUT_BYTES_MAX = 64 * 1024;
/** With more output waiting to be drawn, reading pauses. */
const BACKLOG_BYTES_MAX = 2 << 20;

let styles: Promise<unknown> | undefined;

export async function loadEmulator(): Promise<Module> {
  styles ??= new Promise((done) => {
    const element = Object.assign(document.createElement("link"), { rel: "stylesheet", href: "/ui/terminal.css" });
    element.onload = element.onerror = done;
    document.head.append(element);
  });
  const url = "/ui/terminal.js";
  return (await Promise.all([import(url) as Promise<Module>, styles]))[0];
}

/** Sends keys and sizes in order, one request at a time. */
function sender(target: Target, id: string, onProblem: (problem?: Problem) => void) {
  let keys: number[] = [];
  let resize: object | undefined;
  let isSending = false;
  const flush = async () => {
    if (isSending) return;
    isSending = true;
    while (keys.length > 0 || resize) {
      const params = { ...target, id, resize, input: toBase64(Uint8Array.from(keys.splice(0, INPUT_BYTES_MAX))) };
      resize = undefined;
      try {
        await call("command.control", params);
        onProblem();
      } catch (error) {
        // The rest of a line must not run without its beginning.
        keys = [];
        if (params.input) onProblem({ ...problemOf(error), hint: "What you typed last may be lost." });
      }
    }
    isSending = false;
  };
  return (data: Iterable<number>, size?: object) => {
    for (const byte of data) keys.push(byte);
    resize = size ?? resize;
    void flush();
  };
}

/** Returns the function that detaches. */
export function attach(
  terminal: Terminal,
  target: Target,
  command: Command,
  onProblem: (problem?: Problem) => void,
  onFinish: (command: Command) => void,
): () => void {
  const send = sender(target, command.id, onProblem);
  let offset = replayOffset(command);
  let drawn = offset;
  let replayEnd = Number(command.outputBytes ?? 0);
  let state: "reading" | "paused" | "closed" = "reading";
  const onData = (message: CommandData) => {
    if (message.command && drawn === replayOffset(command)) replayEnd = Number(message.command.outputBytes ?? 0);
    if (message.finished) {
      state = "closed";
      onFinish(message.finished);
    }
    if (message.offset === undefined) return;
    if (message.lost) terminal.write(`\r\n[boss: ${message.lost} bytes of output were skipped]\r\n`);
    const end = (offset = message.offset);
    terminal.write(fromBase64(message.data), () => {
      drawn = end;
      if (state === "paused" && drawn === offset) [state, stop] = ["reading", follow()];
    });
    if (offset - drawn > BACKLOG_BYTES_MAX) {
      state = "paused";
      stop();
    }
  };
  const follow = () => followCommand(target, command.id, offset, { onData, onProblem });
  let stop = follow();

  // The emulator answers queries in replayed output again, which the shell would take for typing.
  const isStaleResponse = (text: string) => drawn < replayEnd && text.startsWith("\x1b");
  terminal.onData((text) => state === "closed" || isStaleResponse(text) || send(new TextEncoder().encode(text)));
  terminal.onBinary((text) => state === "closed" || send([...text].map((character) => character.charCodeAt(0))));
  const sendSize = () => state === "closed" || send([], { rows: terminal.rows, columns: terminal.cols });
  terminal.onResize(sendSize);
  sendSize();
  return () => {
    state = "closed";
    stop();
  };
}
