// Follows the log of a container.

import { fromBase64 } from "../model/format.ts";
import type { Lines } from "../model/lines.ts";
import type { Problem } from "./http.ts";
import { openStream } from "./socket.ts";
import type { LogRecord } from "./types.ts";

interface Request {
  namespace: string;
  name: string;
  container?: string;
  previous?: boolean;
  tail: number;
}

/** The destination of a log. It outlives the streams, so that a new one repeats no line. */
export interface LogCursor {
  lines: Lines;
  source?: string;
  lastSequence?: number;
}

/** Returns a function that stops following. */
export function followLog(request: Request, cursor: LogCursor, onProblem: (problem?: Problem) => void) {
  onProblem();
  return openStream<{ records: LogRecord[] }>({
    method: "logs",
    params: () => request,
    onData: ({ records }) => {
      onProblem();
      for (const { sequence = "0", content, stream, partial, time = "" } of records) {
        if (Number(sequence) <= (cursor.lastSequence ?? -1)) continue;
        cursor.lastSequence = Number(sequence);
        const origin = { source: cursor.source, time: Date.parse(time) || undefined, isError: stream === "stderr" };
        cursor.lines.push(fromBase64(content), origin, !partial);
      }
    },
    onInterrupt: (message) => onProblem({ code: 0, message, hint: "The log continues when the connection is back." }),
    onEnd: onProblem,
  });
}
