// Draws a time series with uPlot. It is a separate bundle, which only pages with a chart load.

import UPlot from "uplot";

export interface Scale {
  format: (value: number) => string;
  /** The lowest upper end of the axis, so that noise stays flat. */
  floor: number;
  /** The possible distances between grid lines. */
  steps: number[];
}

/** Creates a chart of one or two lines that fills `parent`. `onHover` gets the time of the sample under the pointer. */
export function createPlot(
  parent: HTMLElement,
  { format, floor, steps }: Scale,
  lineCount: number,
  onHover: (at?: number) => void,
): UPlot {
  // A canvas cannot use the style sheet's variables, so .chart has the colors as properties.
  const { color, accentColor, caretColor, outlineColor, fontFamily } = getComputedStyle(parent);
  const axis = { stroke: color, font: `11px ${fontFamily}`, ticks: { show: false } };
  const span = (from = Date.now() / 1000, to = from): [number, number] => [Math.min(from, to - 60), to];
  const clock = (at: number, step: number) => new Date(at * 1000).toTimeString().slice(0, step < 60 ? 8 : 5);
  const size = () => ({ width: parent.clientWidth, height: parent.clientHeight });
  const line: UPlot.Series = { width: 2, points: { show: ({ data: [times] }) => times.length === 1 } };
  const lines = [
    { ...line, stroke: accentColor, fill: accentColor.replace(")", ", 0.12)") },
    { ...line, stroke: caretColor, dash: [6, 3] },
  ].slice(0, lineCount);
  const observer = new ResizeObserver(() => plot.setSize(size()));
  const options: UPlot.Options = {
    ...size(),
    padding: [8, 32, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: ({ data: [times] }) => span(times[0], times[times.length - 1]) },
      y: { range: (_, __, max) => [0, Math.max(max * 1.2, floor)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        gap: 9,
        space: 90,
        grid: { show: false },
        values: (_, times, __, ___, step) => times.map((at) => clock(at, step)),
      },
      {
        ...axis,
        size: 76,
        incrs: steps,
        grid: { stroke: outlineColor, width: 1 },
        values: (_, all) => all.map(format),
      },
    ],
    series: [{}, ...lines],
    hooks: {
      setCursor: [({ data: [times], cursor }) => onHover(times[cursor.idx ?? -1])],
      destroy: [() => observer.disconnect()],
    },
  };
  const plot = new UPlot(options, [[], ...lines.map(() => [])], parent);
  observer.observe(parent);
  return plot;
}
