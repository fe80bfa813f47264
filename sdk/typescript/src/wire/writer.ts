// Bytes in protobuf's encoding, into a buffer that grows.

const TWO_32 = 2 ** 32;

export class Writer {
  #buffer = Buffer.allocUnsafe(256);
  #at = 0;

  tag(number: number, wireType: number): void {
    this.varint(number * 8 + wireType);
  }

  /** A whole number from -2^53 to 2^53. */
  varint(value: number): void {
    this.#reserve(10);
    if (!Number.isSafeInteger(value)) throw new RangeError(`${value} is not an integer below 2^53`);
    if (value < 0) return this.#negative(value);
    while (value > 0x7fff_ffff) {
      this.#buffer[this.#at++] = (value % 128) | 0x80;
      value = Math.floor(value / 128);
    }
    while (value > 0x7f) {
      this.#buffer[this.#at++] = (value & 0x7f) | 0x80;
      value >>>= 7;
    }
    this.#buffer[this.#at++] = value;
  }

  fixed64(value: number): void {
    this.#reserve(8);
    this.#buffer.writeUInt32LE(value % TWO_32, this.#at);
    this.#buffer.writeUInt32LE(Math.floor(value / TWO_32), this.#at + 4);
    this.#at += 8;
  }

  string(value: string): void {
    // No character takes more than three bytes for each of its units.
    this.#reserve(3 * value.length + 5);
    if (value.length < 40) {
      const length = this.#buffer.write(value, this.#at + 1);
      this.#buffer[this.#at] = length;
      this.#at += 1 + length;
    } else {
      this.varint(Buffer.byteLength(value));
      this.#at += this.#buffer.write(value, this.#at);
    }
  }

  bytes(value: Uint8Array): void {
    this.varint(value.length);
    this.#reserve(value.length);
    this.#buffer.set(value, this.#at);
    this.#at += value.length;
  }

  /** What `write` writes, behind its length. */
  nested(write: () => void): void {
    this.#reserve(5);
    const begin = ++this.#at;
    write();
    const length = this.#at - begin;
    if (length < 0x80) {
      this.#buffer[begin - 1] = length;
      return;
    }
    const extra = Math.ceil(Math.log2(length + 1) / 7) - 1;
    this.#reserve(extra + 10);
    this.#buffer.copyWithin(begin + extra, begin, this.#at);
    this.#at = begin - 1;
    this.varint(length);
    this.#at += length;
  }

  finish(): Buffer {
    return this.#buffer.subarray(0, this.#at);
  }

  /** Two's complement in 64 bits. */
  #negative(value: number): void {
    let left = BigInt.asUintN(64, BigInt(value));
    while (left > 0x7fn) {
      this.#buffer[this.#at++] = Number(left & 0x7fn) | 0x80;
      left >>= 7n;
    }
    this.#buffer[this.#at++] = Number(left);
  }

  #reserve(bytes: number): void {
    if (this.#at + bytes <= this.#buffer.length) return;
    const grown = Buffer.allocUnsafe(Math.max(2 * this.#buffer.length, this.#at + bytes));
    this.#buffer.copy(grown, 0, 0, this.#at);
    this.#buffer = grown;
  }
}
