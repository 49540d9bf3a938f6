// Formats numbers, times and untrusted text for display.

const SUFFIXES: Record<string, number> = { n: 1e-9, u: 1e-6, m: 1e-3, "": 1, k: 1e3 };
["K", "M", "G", "T", "P", "E"].forEach((letter, index) => {
  SUFFIXES[letter] = 1000 ** (index + 1);
  SUFFIXES[`${letter}i`] = 1024 ** (index + 1);
});

/** The value of a Kubernetes quantity such as `500m` or `64Mi`; 0 if there is none. */
export function quantity(text = ""): number {
  const [, number, suffix = ""] = /^([\d.]+(?:e\d+)?)([A-Za-z]*)$/.exec(text) ?? [];
  return Number(number) * (SUFFIXES[suffix] ?? 0) || 0;
}

export function bytes(count: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), units.length - 1);
  const value = count / 1024 ** power;
  return `${Number(value.toFixed(value < 100 ? 1 : 0))} ${units[power]}`;
}

export const cores = (count: number) => (count < 1 ? `${Math.round(count * 1000)}m` : `${Number(count.toFixed(2))}`);

export function duration(seconds: number): string {
  const whole = Math.max(0, Math.floor(seconds));
  if (whole < 120) return `${whole}s`;
  if (whole < 2 * 3600) return `${Math.floor(whole / 60)}m`;
  return whole < 48 * 3600 ? `${Math.floor(whole / 3600)}h` : `${Math.floor(whole / 86400)}d`;
}

export function millis(ms: number): string {
  if (ms >= 120_000) return duration(ms / 1000);
  return ms < 1000 ? `${Number(ms.toFixed(ms < 10 ? 1 : 0))} ms` : `${(ms / 1000).toFixed(1)} s`;
}

export const unixSeconds = (time = "") => Date.parse(time) / 1000 || 0;

export const count = (number: number) => number.toLocaleString("en");

export const plural = (number: number, one: string, many = `${one}s`) =>
  `${count(number)} ${number === 1 ? one : many}`;

/** Shows control characters and those that reorder text, so that a name or a log line cannot disguise itself. */
export function visible(text: string): string {
  return text.replace(/[^\P{Cc}\n\t]|[\u202a-\u202e\u2066-\u2069]/gu, (character) => {
    const code = character.charCodeAt(0);
    return code < 0x20 ? String.fromCharCode(0x2400 + code) : `\\u${code.toString(16).padStart(4, "0")}`;
  });
}

export const fromBase64 = (text = "") => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));

export const toBase64 = (data: Uint8Array) => btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join(""));

/** Decodes base64; undefined unless the bytes are UTF-8 text. */
export function textOf(base64: string): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(fromBase64(base64));
  } catch {
    return undefined;
  }
}

export const amount = (value = 0) => value.toLocaleString("en", { maximumFractionDigits: value < 100 ? 2 : 0 });
