// Reads protobuf's encoding. Bytes that end too early throw a RangeError.

const TWO_32 = 2 ** 32;

export class Reader {
  /** Where it stands. */
  at = 0;
  readonly #buffer: Buffer;

  constructor(bytes: Uint8Array) {
    this.#buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  }

  varint(): number {
    let value = 0;
    let factor = 1;
    for (let length = 1; length <= 10; length++) {
      const byte = this.#byte();
      // The tenth byte is there for negative numbers alone.
      if (length === 10) return this.#negative();
      value += (byte & 0x7f) * factor;
      // Only a moment after the year 2255 lies above 2^53, and may lose its last digits.
      if (byte < 0x80) return value;
      factor *= 128;
    }
    throw new RangeError('invalid protobuf message: unterminated varint');
  }

  fixed64(): number {
    const last = this.#take(8);
    const low = this.#buffer.readUInt32LE(last);
    return safe(this.#buffer.readUInt32LE(last + 4) * TWO_32 + low);
  }

  string(): string {
    const last = this.end();
    const text = this.#buffer.toString('utf8', this.at, last);
    this.at = last;
    return text;
  }

  /** A view of the bytes, no copy. */
  bytes(): Buffer {
    const last = this.end();
    const bytes = this.#buffer.subarray(this.at, last);
    this.at = last;
    return bytes;
  }

  /** Where that ends whose length stands here. */
  end(): number {
    const length = this.varint();
    const last = this.at + length;
    if (last > this.#buffer.length) throw new RangeError('invalid protobuf message: unexpected end of data');
    return last;
  }

  /** Passes over a field that this version does not know. */
  skip(wireType: number): void {
    if (wireType === 0) this.varint();
    else if (wireType === 1) this.#take(8);
    else if (wireType === 2) this.at = this.end();
    else if (wireType === 5) this.#take(4);
    else throw new RangeError(`invalid protobuf message: unknown wire type ${wireType}`);
  }

  #byte(): number {
    return this.#buffer[this.#take(1)]!;
  }

  /** Goes on by so many bytes, and returns where it stood. */
  #take(bytes: number): number {
    const at = this.at;
    this.at += bytes;
    if (this.at > this.#buffer.length)
      throw new RangeError('invalid protobuf message: unexpected end of data');
    return at;
  }

  /** Two's complement in 64 bits, of which ten bytes were read. */
  #negative(): number {
    let value = 0n;
    for (let place = 0; place < 10; place++) {
      value |= BigInt(this.#buffer[this.at - 10 + place]! & 0x7f) << BigInt(7 * place);
    }
    return Number(BigInt.asIntN(64, value));
  }
}

function safe(value: number): number {
  if (value > Number.MAX_SAFE_INTEGER)
    throw new RangeError(`${value} exceeds the largest safe integer (2^53 - 1)`);
  return value;
}
