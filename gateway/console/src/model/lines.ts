// Turns a stream of bytes into lines, of which it keeps the latest.

import { Signal } from "../signal.ts";

const LINES_MAX = 20_000;
const CHARACTERS_MAX = 16 << 20;
/** Longer lines are split. */
const LINE_CHARACTERS_MAX = 16_384;
/** The interval between renders while output is arriving. */
const PAUSE_MS = 80;

interface Origin {
  /** The sandbox or build step, in output that merges several. */
  source?: string;
  /** Unix milliseconds. */
  time?: number;
  isError?: boolean;
}

export interface Line extends Origin {
  id: number;
  text: string;
}

export class Lines {
  readonly all = new Signal<Line[]>([]);
  #lines: Line[] = [];
  #characters = 0;
  #lastId = 0;
  #timer = 0;
  /** Standard output and standard error of each source, with the unfinished line. */
  readonly #streams = new Map<string, { decoder: TextDecoder; open?: Line }>();

  push(data: Uint8Array, origin: Origin, endsLine = false): void {
    const key = [origin.source, origin.isError].join();
    const stream = this.#streams.get(key) ?? { decoder: new TextDecoder() };
    this.#streams.set(key, stream);
    const parts = (stream.decoder.decode(data, { stream: !endsLine }) + (endsLine ? "\n" : "")).split("\n");
    parts.forEach((part, index) => {
      const isLast = index === parts.length - 1;
      if (isLast && !part) return;
      if (!stream.open) this.#lines.push((stream.open = { id: ++this.#lastId, text: "", ...origin }));
      const text = isLast ? part : part.replace(/\r$/, "");
      stream.open.text += text;
      this.#characters += text.length;
      if (!isLast || stream.open.text.length > LINE_CHARACTERS_MAX) stream.open = undefined;
    });
    this.#timer ||= window.setTimeout(() => this.#publish(), this.all.value.length > 0 ? PAUSE_MS : 0);
  }

  #publish(): void {
    if (this.#lines[0]?.source) this.#lines.sort((a, b) => (a.time ?? 0) - (b.time ?? 0));
    let first = 0;
    while (
      first < this.#lines.length &&
      (this.#lines.length - first > LINES_MAX || this.#characters > CHARACTERS_MAX)
    ) {
      this.#characters -= this.#lines[first++]?.text.length ?? 0;
    }
    this.#timer = 0;
    this.#lines = this.#lines.slice(first);
    this.all.value = [...this.#lines];
  }
}
