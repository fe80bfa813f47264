// The installed SDK's internal codec, and plain JSON to compare it with.
import { createRequire } from 'node:module';
import { pathToFileURL } from 'node:url';

type Place = { type: string; name: string };

const entry = pathToFileURL(createRequire(import.meta.url).resolve('dtask'));
const { encode, decode } = (await import(new URL('values.js', entry).href)) as {
  encode(value: unknown, place: Place): Buffer;
  decode(bytes: Uint8Array): unknown;
};

export const codec = {
  encode,
  decode,
  plain: {
    encode(value: unknown): Buffer {
      const text: string | undefined = JSON.stringify(value);
      return text === undefined ? Buffer.alloc(0) : Buffer.from(text);
    },
    decode(bytes: Uint8Array): unknown {
      if (bytes.length === 0) return undefined;
      return JSON.parse(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString());
    },
  },
};
