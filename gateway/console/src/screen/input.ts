// Sends the mouse and keyboard events of a canvas to a VNC server.

import type { VncClient } from "./vnc.ts";

/** The X11 keysyms of the keys that produce no character. */
const KEYSYMS: Record<string, number> = {
  Backspace: 0xff08,
  Tab: 0xff09,
  Enter: 0xff0d,
  Escape: 0xff1b,
  Home: 0xff50,
  ArrowLeft: 0xff51,
  ArrowUp: 0xff52,
  ArrowRight: 0xff53,
  ArrowDown: 0xff54,
  PageUp: 0xff55,
  PageDown: 0xff56,
  End: 0xff57,
  Insert: 0xff63,
  Shift: 0xffe1,
  Control: 0xffe3,
  Alt: 0xffe9,
  Delete: 0xffff,
  ...Object.fromEntries(Array.from({ length: 12 }, (_, index) => [`F${index + 1}`, 0xffbe + index])),
};
const UNICODE_KEYSYMS = 0x1000000;
const WHEEL = { up: 8, down: 16 };
/** The distance that counts as one click of the wheel. A touchpad sends many small events. */
const WHEEL_STEP_PIXELS = 50;

function keysymOf(key: string): number | undefined {
  if ([...key].length !== 1) return KEYSYMS[key];
  const code = key.codePointAt(0) ?? 0;
  return code < 256 ? code : UNICODE_KEYSYMS + code;
}

function forwardMouse(canvas: HTMLCanvasElement, client: VncClient, signal: AbortSignal): void {
  const send = ({ offsetX, offsetY, buttons }: MouseEvent, wheel = 0) => {
    const scale = (offset: number) => Math.max(0, (offset * canvas.width) / canvas.clientWidth);
    // The bits of the middle and the right button are swapped in VNC.
    client.pointer(scale(offsetX), scale(offsetY), (buttons & 1) | ((buttons & 2) << 1) | ((buttons & 4) >> 1) | wheel);
  };
  let scrolled = 0;
  const scroll = (event: WheelEvent) => {
    event.preventDefault();
    scrolled += event.deltaY;
    if (Math.abs(scrolled) < WHEEL_STEP_PIXELS) return;
    send(event, scrolled < 0 ? WHEEL.up : WHEEL.down);
    send(event);
    scrolled = 0;
  };
  for (const type of ["pointerdown", "pointermove", "pointerup"] as const) {
    canvas.addEventListener(type, send, { signal });
  }
  canvas.addEventListener("pointerdown", (event) => canvas.setPointerCapture(event.pointerId), { signal });
  canvas.addEventListener("contextmenu", (event) => event.preventDefault(), { signal });
  canvas.addEventListener("wheel", scroll, { signal, passive: false });
}

function forwardKeyboard(canvas: HTMLCanvasElement, client: VncClient, signal: AbortSignal): void {
  // A key is released with the keysym of its press, even if Shift has changed since.
  const pressed = new Map<string, number>();
  const press = (event: KeyboardEvent) => {
    const keysym = pressed.get(event.code) ?? keysymOf(event.key);
    if (!keysym || event.metaKey || (event.key === "Tab" && event.shiftKey)) return;
    event.preventDefault();
    event.stopPropagation();
    pressed.set(event.code, keysym);
    client.key(keysym, true);
  };
  const release = (code: string) => {
    const keysym = pressed.get(code);
    if (keysym) client.key(keysym, false);
    pressed.delete(code);
  };
  canvas.addEventListener("keydown", press, { signal });
  canvas.addEventListener("keyup", (event) => release(event.code), { signal });
  canvas.addEventListener("blur", () => [...pressed.keys()].forEach(release), { signal });
}

/** Returns the function that stops forwarding. */
export function forwardInput(canvas: HTMLCanvasElement, client: VncClient): () => void {
  const listeners = new AbortController();
  forwardMouse(canvas, client, listeners.signal);
  forwardKeyboard(canvas, client, listeners.signal);
  return () => listeners.abort();
}
