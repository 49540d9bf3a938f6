// A VNC client (RFC 6143) without authentication. The server is untrusted: it can only set the pixels of a canvas.

const VERSION = "RFB 003.008\n";
const SECURITY_NONE = 1;
const CLIENT = { pixelFormat: 0, encodings: 2, updateRequest: 3, key: 4, pointer: 5 };
const SERVER = { update: 0, bell: 2, clipboard: 3 };
const ENCODING = { zlib: 6, raw: 0, desktopSize: -223 };
/** 32 bits of true color in little-endian order with red first, which is the layout of `ImageData`. */
const PIXEL_FORMAT = [32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0];
const SIDE_MAX = 4096;
/** The limit on one field, and on the data that waits to be read. */
export const BYTES_MAX = 5 * SIDE_MAX ** 2;
/** A browser inflates a whole chunk at once, to as much as 1,000 times its size. */
const INFLATE_BYTES = 16 * 1024;

const u16 = (value: number) => [(value >> 8) & 255, value & 255];
const u32 = (value: number) => [...u16(value >> 16), ...u16(value)];

function check(condition: boolean, problem: string): asserts condition {
  if (!condition) throw new Error(`The VNC server ${problem}.`);
}

/** Reads fields of a known length from a stream. */
class Reader {
  readonly #chunks: ReadableStreamDefaultReader<Uint8Array>;
  #rest: Uint8Array = new Uint8Array();

  constructor(stream: ReadableStream<Uint8Array>) {
    this.#chunks = stream.getReader();
  }

  async bytes(length: number) {
    check(length >= 0 && length <= BYTES_MAX, "sent too much data");
    const bytes = new Uint8Array(length);
    for (let filled = 0; filled < length;) {
      const chunk = this.#rest.length > 0 ? this.#rest : (await this.#chunks.read()).value;
      check(!!chunk, "sent incomplete data");
      bytes.set(chunk.subarray(0, length - filled), filled);
      this.#rest = chunk.subarray(length - filled);
      filled += chunk.length;
    }
    return bytes;
  }

  /** Reads a big-endian integer, which is signed if it has four bytes. */
  async integer(length: number): Promise<number> {
    return (await this.bytes(length)).reduce((value, byte) => (value << 8) | byte, 0);
  }
}

export class VncClient {
  readonly #canvas: HTMLCanvasElement;
  readonly #input: Reader;
  readonly #send: (bytes: number[]) => void;
  /** All rectangles of a connection share one zlib stream. */
  readonly #zlib = new DecompressionStream("deflate");
  readonly #compressed = this.#zlib.writable.getWriter();
  readonly #inflated = new Reader(this.#zlib.readable);

  constructor(canvas: HTMLCanvasElement, input: ReadableStream<Uint8Array>, send: (bytes: number[]) => void) {
    this.#canvas = canvas;
    this.#input = new Reader(input);
    this.#send = send;
  }

  /** Draws the screen until the connection fails. Input may be sent after the first call of `onFrame`. */
  async run(onFrame: () => void): Promise<never> {
    await this.#handshake();
    for (;;) {
      const type = await this.#input.integer(1);
      if (type === SERVER.update) {
        await this.#input.bytes(1);
        for (let count = await this.#input.integer(2); count > 0; count--) await this.#drawRectangle();
        onFrame();
        // A hidden page gets no animation frames, and so requests no updates.
        await new Promise(requestAnimationFrame);
        this.#requestUpdate(true);
      } else if (type === SERVER.clipboard) {
        await this.#input.bytes(3);
        await this.#input.bytes(await this.#input.integer(4));
      } else {
        check(type === SERVER.bell, `sent the unknown message type ${type}`);
      }
    }
  }

  key(keysym: number, isDown: boolean): void {
    this.#send([CLIENT.key, Number(isDown), 0, 0, ...u32(keysym)]);
  }

  pointer(x: number, y: number, buttons: number): void {
    this.#send([CLIENT.pointer, buttons, ...u16(x), ...u16(y)]);
  }

  async #handshake(): Promise<void> {
    const input = this.#input;
    const version = await input.bytes(VERSION.length);
    check(new TextDecoder().decode(version) === VERSION, "does not use protocol version 3.8");
    this.#send([...version]);
    check((await input.bytes(await input.integer(1))).includes(SECURITY_NONE), "requires authentication");
    this.#send([SECURITY_NONE]);
    check((await input.integer(4)) === 0, "refused the connection");
    // Share the screen with other clients.
    this.#send([1]);
    const width = await input.integer(2);
    const height = await input.integer(2);
    // The server's pixel format and the desktop's name are unused.
    await input.bytes(PIXEL_FORMAT.length);
    await input.bytes(await input.integer(4));
    const encodings = Object.values(ENCODING);
    this.#send([CLIENT.pixelFormat, 0, 0, 0, ...PIXEL_FORMAT]);
    this.#send([CLIENT.encodings, 0, ...u16(encodings.length), ...encodings.flatMap(u32)]);
    this.#resize(width, height);
  }

  #resize(width: number, height: number): void {
    check(Math.max(width, height) <= SIDE_MAX, `has a screen with more than ${SIDE_MAX} pixels on a side`);
    Object.assign(this.#canvas, { width, height });
    this.#requestUpdate(false);
  }

  #requestUpdate(isIncremental: boolean): void {
    const { width, height } = this.#canvas;
    this.#send([CLIENT.updateRequest, Number(isIncremental), ...[0, 0, width, height].flatMap(u16)]);
  }

  async #drawRectangle(): Promise<void> {
    const header = new DataView((await this.#input.bytes(12)).buffer);
    const width = header.getUint16(4);
    const height = header.getUint16(6);
    const encoding = header.getInt32(8);
    if (encoding === ENCODING.desktopSize) return this.#resize(width, height);
    if (encoding === ENCODING.zlib) await this.#inflate();
    else check(encoding === ENCODING.raw, `sent the unknown encoding ${encoding}`);
    const pixels = await (encoding === ENCODING.zlib ? this.#inflated : this.#input).bytes(4 * width * height);
    if (pixels.length === 0) return;
    for (let alpha = 3; alpha < pixels.length; alpha += 4) pixels[alpha] = 255;
    const image = new ImageData(new Uint8ClampedArray(pixels.buffer), width);
    this.#canvas.getContext("2d")?.putImageData(image, header.getUint16(0), header.getUint16(2));
  }

  async #inflate(): Promise<void> {
    // At most the last chunks of the previous rectangle may still be queued.
    check((this.#compressed.desiredSize ?? 0) > -4, "sent too much data");
    const bytes = await this.#input.bytes(await this.#input.integer(4));
    for (let start = 0; start < bytes.length; start += INFLATE_BYTES) {
      // The reading side reports errors.
      this.#compressed.write(bytes.subarray(start, start + INFLATE_BYTES)).catch(() => undefined);
    }
  }
}
