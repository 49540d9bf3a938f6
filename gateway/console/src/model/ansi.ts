// Reads the colors of a line of output. Only styles that keep text legible apply, and only until the end of the line.

/** Limits the elements that one line adds to the page. */
const SPANS_MAX = 64;
/** Select Graphic Rendition, the Erase in Line that grep and gcc add, and the character set reset of `tput sgr0`. */
// eslint-disable-next-line no-control-regex -- escape sequences begin with a control character
const SEQUENCE = /\x1b\[(?:([\d;:]{0,64})m|0?K)|\x1b\(B/g;

export interface Span {
  text: string;
  classes: string;
}

interface Style {
  /** One of the eight basic colors: bit 0 is red, bit 1 green and bit 2 blue. */
  color?: number;
  bold?: boolean;
  italic?: boolean;
  underline?: boolean;
}

const ATTRIBUTES: Record<number, Style> = {
  1: { bold: true },
  3: { italic: true },
  4: { underline: true },
  22: { bold: false },
  23: { italic: false },
  24: { underline: false },
  39: { color: undefined },
};

export const plainText = (line: string) => line.replace(SEQUENCE, "");

export function spansOf(line: string): Span[] {
  const spans: Span[] = [];
  let style: Style = {};
  let start = 0;
  for (const { 0: sequence, 1: codes, index } of line.matchAll(SEQUENCE)) {
    if (spans.length === SPANS_MAX) return [...spans, { text: plainText(line.slice(start)), classes: "" }];
    if (index > start) spans.push({ text: line.slice(start, index), classes: classesOf(style) });
    if (codes !== undefined) style = applyCodes(style, codes.split(/;|:+/).map(Number));
    start = index + sequence.length;
  }
  return [...spans, { text: line.slice(start), classes: classesOf(style) }];
}

function classesOf({ color, bold, italic, underline }: Style): string {
  return [color !== undefined && `color-${color}`, bold && "bold", italic && "italic", underline && "underline"]
    .filter(Boolean)
    .join(" ");
}

function applyCodes(style: Style, codes: number[]): Style {
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    if (code === 38 || code === 48 || code === 58) {
      // The arguments of a background or underline color must be consumed too.
      const color = codes.shift() === 5 ? fromPalette(codes.shift() ?? 0) : fromRgb(codes.splice(0, 3));
      if (code === 38) style = { ...style, color };
    } else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) {
      style = { ...style, color: code % 10 };
    } else {
      style = code === 0 ? {} : { ...style, ...ATTRIBUTES[code] };
    }
  }
  return style;
}

/** The palette has 16 named colors, a cube of 6×6×6, and grays. */
function fromPalette(index: number): number {
  if (index < 16) return index % 8;
  return index < 232 ? fromRgb([36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6)) : 0;
}

function fromRgb(channels: number[]): number {
  const threshold = (Math.max(...channels) + Math.min(...channels)) / 2;
  return channels.reduce((color, value, bit) => (value > threshold ? color | (1 << bit) : color), 0);
}
