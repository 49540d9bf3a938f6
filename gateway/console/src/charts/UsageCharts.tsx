// The usage of a pod or node over the last hour.

import { useEffect, useRef, useState } from "preact/hooks";
import type UPlot from "uplot";
import { useLoad } from "../api/load.ts";
import { loadHistory, loadUsage, type Metric, type Sample, type Usage } from "../api/metrics.ts";
import type { Item } from "../api/watch.ts";
import { Card, Failure } from "../components/basics.tsx";
import { bytes, cores } from "../model/format.ts";
import { useSignal } from "../signal.ts";
import { isDark } from "../theme.ts";
import type { Scale } from "./plot.ts";

const PLOT_URL = "/ui/plot.js";
const REFRESH_MS = 5000;
/** Nodes take a sample every 15 seconds. A longer interval than this interrupts the line. */
const GAP_SECONDS = 50;

interface Graph extends Scale {
  title: string;
  lines: { metric: Metric; label?: string }[];
}

const DECIMAL = Array.from({ length: 21 }, (_, n) => ([1, 2, 5][n % 3] ?? 1) * 10 ** Math.floor(n / 3));
const BINARY = Array.from({ length: 42 }, (_, n) => 256 * 2 ** n);
const RATE = { format: (value: number) => `${bytes(value)}/s`, floor: 1024, steps: BINARY };

const CPU: Graph = {
  title: "CPU",
  lines: [{ metric: "cpuMillis" }],
  format: (value) => cores(value / 1000),
  floor: 10,
  steps: DECIMAL,
};
const MEMORY: Graph = {
  title: "Memory",
  lines: [{ metric: "memoryBytes" }],
  format: bytes,
  floor: 1 << 20,
  steps: BINARY,
};
const DISK: Graph = {
  ...RATE,
  title: "Disk I/O",
  lines: [
    { metric: "diskReadBytesPerSecond", label: "read" },
    { metric: "diskWriteBytesPerSecond", label: "write" },
  ],
};
const NETWORK: Graph = {
  ...RATE,
  title: "Network",
  lines: [
    { metric: "networkReceiveBytesPerSecond", label: "in" },
    { metric: "networkTransmitBytesPerSecond", label: "out" },
  ],
};
const THROTTLING: Graph = {
  title: "Throttled periods",
  lines: [{ metric: "cpuThrottledPercent" }],
  format: (value) => `${value}%`,
  floor: 10,
  steps: DECIMAL,
};

const timeOf = (sample: Sample) => Number(sample.unixSeconds);
const valueOf = (sample: Sample, metric: Metric) => Number(sample.usage?.[metric] ?? 0);

async function loadCurrent({ namespace, name }: Item): Promise<Sample[]> {
  const { cpu, memory } = await loadUsage(namespace, name);
  return [{ unixSeconds: Date.now() / 1000, usage: { cpuMillis: cpu * 1000, memoryBytes: memory } }];
}

export function UsageCharts({ item, limits, showsAll }: { item: Item; limits?: Usage; showsAll?: boolean }) {
  const { data: history = [], error } = useLoad(item.uid, () => loadHistory(item), { everyMs: REFRESH_MS });
  // A new sandbox has no history yet, and older agents keep none.
  const current = useLoad(history.length === 0 && item.uid, () => loadCurrent(item), { everyMs: 2000 }).data;
  const more = showsAll ? [DISK, NETWORK, ...(item.kind === "Pod" ? [THROTTLING] : [])] : [];
  return (
    <>
      {showsAll && <Failure problem={error} />}
      <div class="pair">
        <Chart graph={CPU} samples={current ?? history} limit={limits && limits.cpu * 1000} />
        <Chart graph={MEMORY} samples={current ?? history} limit={limits?.memory} />
        {more.map((graph) => (
          <Chart key={graph.title} graph={graph} samples={history} />
        ))}
      </div>
    </>
  );
}

function plotData({ lines }: Graph, samples: Sample[]): UPlot.AlignedData {
  const points = samples.flatMap((sample, index): { at: number; sample?: Sample }[] => {
    const at = timeOf(sample);
    return at - timeOf(samples[index - 1] ?? sample) > GAP_SECONDS
      ? [{ at: at - 1 }, { at, sample }]
      : [{ at, sample }];
  });
  const values = lines.map(({ metric }) => points.map(({ sample }) => (sample ? valueOf(sample, metric) : null)));
  return [points.map(({ at }) => at), ...values];
}

function Chart({ graph, samples, limit }: { graph: Graph; samples: Sample[]; limit?: number }) {
  const { title, lines, format } = graph;
  const element = useRef<HTMLDivElement>(null);
  const [plot, setPlot] = useState<UPlot>();
  const [hoveredAt, setHoveredAt] = useState<number>();
  const library = useLoad(PLOT_URL, () => import(PLOT_URL) as Promise<typeof import("./plot.ts")>).data;
  const dark = useSignal(isDark);
  useEffect(() => {
    if (!library || !element.current) return;
    const created = library.createPlot(element.current, graph, graph.lines.length, setHoveredAt);
    setPlot(created);
    return () => created.destroy();
  }, [library, graph, dark]);
  useEffect(() => plot?.setData(plotData(graph, samples)), [plot, graph, samples]);

  const shown = samples.find((sample) => timeOf(sample) === hoveredAt) ?? samples.at(-1);
  const legend = shown && (
    <span class="list">
      <time>{new Date(timeOf(shown) * 1000).toLocaleTimeString("sv")}</time>
      {lines.map(({ metric, label }, index) => (
        <span key={metric} class={label && `status line-${index}`}>
          {[label, format(valueOf(shown, metric)), limit && `of ${format(limit)}`].filter(Boolean).join(" ")}
        </span>
      ))}
    </span>
  );
  const peak = Math.max(0, ...lines.flatMap(({ metric }) => samples.map((sample) => valueOf(sample, metric))));
  return (
    <Card title={title} aside={legend ?? "No data"}>
      <div class="chart" ref={element} role="img" aria-label={`${title} over time, at most ${format(peak)}`} />
    </Card>
  );
}
