// Lines of a log or a command. It follows the end until the user scrolls away from it.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { plainText, spansOf } from "../model/ansi.ts";
import { visible } from "../model/format.ts";
import type { Line } from "../model/lines.ts";

/** Lines in the page at first, and for each click on "Show earlier lines". */
const PAGE = 1000;

interface Props {
  label: string;
  lines: Line[];
  /** Only lines with this text are shown, regardless of case. */
  search?: string;
  showsTimes?: boolean;
  empty: string;
}

const searchText = ({ source, text }: Line) => (source ? `${source} ` : "") + plainText(text);

/** Picks one of the five colors other than red, which would suggest an error. */
const colorOf = (source: string) => 2 + ([...source].reduce((sum, letter) => sum + letter.charCodeAt(0), 0) % 5);

export function Output({ label, lines, search = "", showsTimes, empty }: Props) {
  const element = useRef<HTMLDivElement>(null);
  const [shown, setShown] = useState(PAGE);
  // The last line while the user reads further up, where new lines would move the text.
  const [pausedAt, setPausedAt] = useState<number>();
  const pattern = search ? new RegExp(`(${search.replace(/[^\w\s]/g, "\\$&")})`, "i") : undefined;
  const found = lines.filter((line) => line.id <= (pausedAt ?? Infinity) && (pattern?.test(searchText(line)) ?? true));
  useLayoutEffect(() => setPausedAt(undefined), [search]);
  useLayoutEffect(() => {
    if (pausedAt === undefined) element.current?.scrollTo(0, element.current.scrollHeight);
  });
  const onScroll = ({ currentTarget: { scrollHeight, scrollTop, clientHeight } }: { currentTarget: HTMLElement }) =>
    setPausedAt(
      scrollHeight - scrollTop - clientHeight < 24
        ? undefined
        : (pausedAt ?? Math.max(...lines.map((line) => line.id))),
    );
  const marked = (text: string) =>
    pattern
      ? text.split(pattern).map((part, index) => (index % 2 ? <mark>{visible(part)}</mark> : visible(part)))
      : visible(text);
  return (
    <div class="output">
      <div ref={element} class="code" role="log" aria-live="off" aria-label={label} tabIndex={0} onScroll={onScroll}>
        {found.length > shown && <button onClick={() => setShown(shown + PAGE)}>Show earlier lines</button>}
        {found.length === 0 && <span class="muted">{lines.length > 0 ? "No line matches." : empty}</span>}
        {found.slice(-shown).map(({ id, text, time, isError, source }) => (
          <div key={id} class={isError ? "stderr" : undefined}>
            {showsTimes && time && <span class="muted">{new Date(time).toLocaleString("sv")} </span>}
            {source && <span class={`source color-${colorOf(source)}`}>{marked(source)} </span>}
            {spansOf(text).map((span) =>
              span.classes ? <span class={span.classes}>{marked(span.text)}</span> : marked(span.text),
            )}
          </div>
        ))}
      </div>
      {pausedAt !== undefined && (
        <button class="primary" onClick={() => setPausedAt(undefined)}>
          Follow
        </button>
      )}
    </div>
  );
}
