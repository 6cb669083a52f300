// HTTP/1.1 on the daemon's unix socket.
//
// `node:http` needs three times the CPU time for a request, and proxies and test tools patch it.

import {connect, type Socket} from 'node:net';
import {performance} from 'node:perf_hooks';
import {StringDecoder} from 'node:string_decoder';
import {clearTimeout, setImmediate, setTimeout} from 'node:timers';
import {Broken, Connect, TimedOut, Unexpected} from './errors.js';
import {onAbort, TIMER_MAX} from './wait.js';

const IDLE_CONNECTIONS_MAX = 8;
// The daemon closes idle connections after 300 s. A write at that moment has an unknown outcome.
const IDLE_FOR_MAX = 60_000;
const HEAD_BYTES_MAX = 64 * 1024;
// The largest messages are changes with 16 MiB of values, which become longer in JSON.
const MESSAGE_LENGTH_MAX = 128 * 1024 * 1024;
// All connections read into this buffer, so its bytes are valid only during a callback.
const RECEIVED = Buffer.allocUnsafe(64 * 1024);

/** One request, and how to read its response. */
export interface Exchange {
  bytes: string | Buffer;
  /** For how long the daemon may send nothing from now on. */
  silenceMax: () => number;
  signal: AbortSignal | undefined;
  /** Gets each line of a successful response. If it throws, the exchange fails with that error. */
  onLine: ((line: string) => void) | undefined;
}

/** A response that is still arriving. */
export class Response {
  status = 0;
  isReusable = false;
  /** The part of the body that was not passed to `onLine`. */
  body = '';
  readonly #decoder = new StringDecoder();
  #unparsed: Buffer | undefined;
  /** The bytes still to come in the current chunk, or in a body that has no chunks. */
  #missing = 0;
  #next: 'head' | 'chunk' | 'trailer' | 'end' = 'head';

  constructor(readonly onLine: Exchange['onLine']) {}

  /** Returns true when the response is complete. */
  push(received: Buffer): boolean {
    const data = this.#unparsed ? Buffer.concat([this.#unparsed, received]) : received;
    this.#unparsed = undefined;
    let at = 0;
    while (at < data.length && (this.#missing || this.#next !== 'end')) {
      if (this.#missing) {
        const part = data.subarray(at, at + this.#missing);
        at += part.length;
        this.#missing -= part.length;
        this.#takeText(this.#decoder.write(part));
        continue;
      }

      const mark = this.#next === 'head' ? '\r\n\r\n' : '\r\n';
      const end = data.indexOf(mark, at, 'latin1');
      if (end < 0) {
        if (data.length - at > HEAD_BYTES_MAX) throw new Unexpected('the headers exceed 64 KiB');
        this.#unparsed = Buffer.from(data.subarray(at));
        break;
      }
      this.#takeFraming(data.toString('latin1', at, end));
      at = end + mark.length;
    }
    return this.#next === 'end' && !this.#missing;
  }

  #takeFraming(text: string): void {
    if (this.#next === 'head') {
      this.status = number(/^HTTP\/1\.1 (\d{3})/.exec(text), 10, text);
      // After these statuses, the daemon may not have read the whole request.
      const isRefused = this.status === 400 || this.status === 413;
      this.isReusable = !isRefused && !/^connection: *close/im.test(text);
      this.#missing = Number(/^content-length: *(\d+)/im.exec(text)?.[1] ?? 0);
      this.#next = /^transfer-encoding: *chunked/im.test(text) ? 'chunk' : 'end';
    } else if (this.#next === 'trailer') {
      if (!text) this.#next = 'end';
    } else if (text) {
      this.#missing = number(/^([0-9a-f]+)/i.exec(text), 16, text);
      if (!this.#missing) this.#next = 'trailer';
    }
  }

  #takeText(text: string): void {
    const onLine = this.status < 300 ? this.onLine : undefined;
    let start = 0;
    for (let end = text.indexOf('\n'); onLine && end >= 0; end = text.indexOf('\n', start)) {
      const line = this.body + text.slice(start, end);
      this.body = '';
      start = end + 1;
      if (line.trim()) onLine(line);
    }
    this.body += text.slice(start);
    if (this.body.length > MESSAGE_LENGTH_MAX) throw new Unexpected('a message exceeds 128 MiB');
  }
}

function number(match: RegExpExecArray | null, radix: number, text: string): number {
  if (!match?.[1]) throw new Unexpected(`the response is not HTTP/1.1: ${text.slice(0, 80)}`);
  return Number.parseInt(match[1], radix);
}

interface OpenExchange {
  exchange: Exchange;
  response: Response;
  resolve: (response: Response) => void;
  reject: (error: unknown) => void;
  stopListening: () => void;
}

/** A socket that carries one exchange at a time. */
class Connection {
  usedAt = -Infinity;
  readonly #socket: Socket;
  #isConnected = false;
  #open: OpenExchange | undefined;
  #timer: {limit: number; handle: ReturnType<typeof setTimeout>} | undefined;
  #expectations = 0;

  constructor(path: string) {
    const callback = (length: number): boolean => {
      this.#receive(RECEIVED.subarray(0, length));
      return true;
    };
    this.#socket = connect({path, onread: {buffer: RECEIVED, callback}}).unref();
    this.#socket.on('connect', () => {
      this.#isConnected = true;
    });
    this.#socket.on('error', cause => this.#fail(this.#explain(path, cause)));
    this.#socket.on('close', () => {
      if (this.#open) this.#fail(new Broken('the daemon closed the connection'));
    });
  }

  get isUsable(): boolean {
    return this.#socket.writable && performance.now() - this.usedAt < IDLE_FOR_MAX;
  }

  close(): void {
    clearTimeout(this.#timer?.handle);
    this.#socket.destroy();
  }

  #explain(path: string, cause: Error): Error {
    if (this.#isConnected) return new Broken(`the connection broke: ${cause.message}`, {cause});
    const hint = 'is quorumd running, and may this user open its socket?';
    return new Connect(`cannot reach the daemon at ${path}: ${cause.message}; ${hint}`, {cause});
  }

  exchange(exchange: Exchange): Promise<Response> {
    const {bytes, signal, onLine} = exchange;
    return new Promise((resolve, reject) => {
      const stopListening = onAbort(signal, () => this.#fail(signal?.reason));
      this.#open = {exchange, response: new Response(onLine), resolve, reject, stopListening};
      this.#socket.write(bytes);
      this.#expectData(exchange.silenceMax());
    });
  }

  #receive(data: Buffer): void {
    const open = this.#open;
    try {
      if (!open) {
        this.close();
      } else if (open.response.push(data)) {
        this.#end()?.resolve(open.response);
      } else if (this.#open) {
        this.#expectData(open.exchange.silenceMax());
      }
    } catch (error) {
      this.#fail(error);
    }
  }

  /** Restarts the timer, which is much cheaper than a new one for each request. */
  #expectData(limit: number): void {
    this.#expectations++;
    if (this.#timer?.limit === limit) {
      this.#timer.handle.refresh();
      return;
    }
    clearTimeout(this.#timer?.handle);
    const handle = setTimeout(() => this.#timeOut(limit), Math.min(limit, TIMER_MAX)).unref();
    this.#timer = {limit, handle};
  }

  #timeOut(limit: number): void {
    if (!this.#open) return;
    // After a blocked event loop, timers run first, although the response may have arrived.
    const expectations = this.#expectations;
    setImmediate(() => {
      if (!this.#open || this.#expectations !== expectations) return;
      this.#fail(new TimedOut(`the daemon has sent nothing for ${Math.round(limit)} ms`));
    });
  }

  #fail(error: unknown): void {
    this.close();
    this.#end()?.reject(error);
  }

  #end(): OpenExchange | undefined {
    const open = this.#open;
    this.#open = undefined;
    open?.stopListening();
    return open;
  }
}

/** The idle connections to one socket. */
export class Pool {
  readonly #idle: Connection[] = [];

  constructor(readonly path: string) {}

  async exchange(exchange: Exchange): Promise<Response> {
    exchange.signal?.throwIfAborted();
    const idle = this.#takeIdle();
    const connection = idle ?? new Connection(this.path);
    let response: Response;
    try {
      response = await connection.exchange(exchange);
    } catch (error) {
      // The daemon had closed the connection, so it has not received the request.
      const cause = error instanceof Broken ? (error.cause as {code?: string}) : undefined;
      if (idle && cause?.code === 'EPIPE') return this.exchange(exchange);
      throw error;
    }

    connection.usedAt = performance.now();
    if (response.isReusable && this.#idle.length < IDLE_CONNECTIONS_MAX)
      this.#idle.push(connection);
    else connection.close();
    return response;
  }

  #takeIdle(): Connection | undefined {
    for (let connection = this.#idle.pop(); connection; connection = this.#idle.pop()) {
      if (connection.isUsable) return connection;
      connection.close();
    }
    return undefined;
  }
}
