// A log with its search, timestamps and download.

import type { ComponentChildren } from "preact";
import { Check, Search } from "../../components/basics.tsx";
import { Output } from "../../components/Output.tsx";
import { download } from "../../download.ts";
import type { Line, Lines } from "../../model/lines.ts";
import { useParam } from "../../router.ts";
import { useSignal } from "../../signal.ts";

interface Props {
  /** The name of the downloaded file, without its extension. */
  name: string;
  lines: Lines;
  /** The URL of the complete log. Without it, the download has the loaded lines. */
  url?: string;
  /** More controls for the toolbar. */
  children?: ComponentChildren;
}

export function LogView({ name, lines, url, children }: Props) {
  const [search, setSearch] = useParam("q");
  const [times, setTimes] = useParam("times");
  const all = useSignal(lines.all);
  const format = ({ source, time, text }: Line) =>
    `${times && time ? `${new Date(time).toJSON()} ` : ""}[${source}] ${text}\n`;
  return (
    <div class="card fill">
      <div class="toolbar">
        <Search label="Search the log" value={search} onInput={setSearch} />
        {children}
        {all[0]?.time && (
          <Check checked={!!times} onChange={(checked) => setTimes(checked ? "1" : "")}>
            Timestamps
          </Check>
        )}
        <span class="grow" />
        {url ? (
          <a class="button" href={url} download>
            Download
          </a>
        ) : (
          <button onClick={() => download(`${name}.log`, all.map(format).join(""))}>Download</button>
        )}
      </div>
      <Output key={lines} label="Log" lines={all} search={search} showsTimes={!!times} empty="No output yet." />
    </div>
  );
}
