// Finds the integers in a JSON text that are too large for a number to hold reliably.
//
// Node.js 20 does not give a reviver the source text. The text is therefore parsed a second time with these
// integers in quotes, and the two values are compared.
import type { Path } from './paths.js';

/** An integer beyond `Number.MAX_SAFE_INTEGER`. */
export interface LargeInteger {
  path: Path;
  digits: string;
  /** False if the number prints as the same digits, as every number does that JavaScript has written. */
  isRounded: boolean;
}

/** The start of a number with at least 16 digits. V8 searches faster for this than for `\d{16}`. */
const LONG_NUMBER = new RegExp(`${'\\d'.repeat(16)}(?<![\\d."]\\d{16})`);
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** The large integers of `text`, which parses as `value`. */
export function largeIntegers(text: string, value: unknown): LargeInteger[] {
  if (!LONG_NUMBER.test(text)) return [];
  const quoted = text.replace(STRING_OR_NUMBER, (token) =>
    /^-?\d{16,}$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token,
  );
  if (quoted.length === text.length) return [];
  const found: LargeInteger[] = [];
  const compare = (parsed: unknown, twin: unknown, path: Path): void => {
    if (typeof parsed === 'number' && typeof twin === 'string') {
      found.push({ path, digits: twin, isRounded: String(parsed) !== twin });
    } else if (typeof parsed === 'object' && parsed !== null) {
      for (const key of Array.isArray(parsed) ? parsed.keys() : Object.keys(parsed)) {
        compare(Reflect.get(parsed, key), Reflect.get(twin as object, key), [...path, key]);
      }
    }
  };
  compare(value, JSON.parse(quoted), []);
  return found;
}
