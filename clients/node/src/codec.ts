// Converts arguments to the text of requests, and the daemon's JSON to values.

import {Invalid, Unexpected} from './errors.js';

/** A document from the daemon. */
export type Json = Record<string, unknown>;

const LONE_SURROGATE = /\p{Surrogate}/u;

/** A key as it is at one revision. */
export class KeyRecord {
  /** In a name that is not UTF-8, the bytes from 0x80 on are U+DC80 to U+DCFF. */
  readonly key: string;
  /** The revision that last changed the key, for `ifRevision`. */
  readonly modRevision: number;
  readonly #value: string | Buffer;

  constructor(document: Json, modRevision: number) {
    this.key = keyOf(document);
    this.modRevision = modRevision;
    const {value} = document;
    this.#value = typeof value === 'string' ? value : bytes(document, 'value_base64');
  }

  /** A copy of the value's bytes. */
  get value(): Buffer {
    return Buffer.from(this.#value);
  }

  /** The value as text. Throws `Invalid` if the value is not UTF-8. */
  get text(): string {
    if (typeof this.#value === 'string') return this.#value;
    throw new Invalid(`the value of ${JSON.stringify(this.key)} is not UTF-8: read its \`value\``);
  }
}

export function keyOf(document: Json): string {
  if (typeof document.key === 'string') return document.key;
  const codes = Array.from(bytes(document, 'key_base64'), it => (it < 0x80 ? it : 0xdc00 + it));
  return String.fromCharCode(...codes);
}

/** Percent-encodes a name. It reverses `keyOf` for a name that is not UTF-8. */
export function encode(name: string): string {
  if (typeof name !== 'string') throw new Invalid(`a name must be a string, not ${typeof name}`);
  if (!LONE_SURROGATE.test(name)) return encodeURIComponent(name);
  const encodeCharacter = (character: string): string =>
    /^[\udc80-\udcff]$/.test(character)
      ? `%${(character.charCodeAt(0) - 0xdc00).toString(16)}`
      : encodeURIComponent(wellFormed(character));
  return Array.from(name, encodeCharacter).join('');
}

/** Refuses text that UTF-8 cannot store, because Node would silently replace parts of it. */
export function wellFormed(text: string): string {
  if (LONE_SURROGATE.test(text)) throw new Invalid('the text has half of a surrogate pair');
  return text;
}

export function duration(option: string, value: number): number {
  if (typeof value === 'number' && value >= 0) return value;
  throw new Invalid(`${option} must be a number of milliseconds from 0 on, not ${String(value)}`);
}

/** Returns a duration as the daemon reads it. No limit is expressed by leaving it out. */
export function durationText(milliseconds: number | undefined): string | undefined {
  const isLimited = milliseconds !== undefined && milliseconds !== Infinity;
  return isLimited ? `${Math.ceil(Math.max(milliseconds, 0))}ms` : undefined;
}

/** Checks a token or revision of the caller. */
export function exact(option: string, value: number): number {
  if (Number.isSafeInteger(value) && value >= 0) return value;
  throw new Invalid(`${option} must be an integer from 0 to 2^53 - 1, not ${String(value)}`);
}

/** Refuses an unknown option, so that a typo cannot remove a condition or a limit. */
export function checkOptions(options: object, known: string[]): void {
  if (typeof options !== 'object' || options === null) {
    throw new Invalid(`the options must be an object with any of ${known.join(', ')}`);
  }
  for (const name in options) {
    if (!known.includes(name)) throw new Invalid(`unknown option ${name}: use ${known.join(', ')}`);
  }
}

export function parse(text: string): Json {
  try {
    const document: unknown = JSON.parse(text);
    if (typeof document === 'object' && document) return document as Json;
  } catch {
    // The error below quotes the text.
  }
  throw new Unexpected(`the response is not a JSON object: ${text.slice(0, 80)}`);
}

/** The daemon keeps its numbers below 2^53. `JSON.parse` would have rounded a greater one. */
export function integer(document: Json, field: string): number {
  const value = document[field];
  if (Number.isSafeInteger(value)) return value as number;
  throw new Unexpected(`\`${field}\` in the response is not an exact integer: ${String(value)}`);
}

export function text(document: Json, field: string): string {
  const value = document[field];
  if (typeof value === 'string') return value;
  throw new Unexpected(`the response has no text in \`${field}\``);
}

export function list(document: Json, field: string): Json[] {
  const value = document[field];
  if (Array.isArray(value)) return value;
  throw new Unexpected(`the response has no list in \`${field}\``);
}

function bytes(document: Json, field: string): Buffer {
  return Buffer.from(text(document, field), 'base64');
}
