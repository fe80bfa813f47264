import assert from 'node:assert/strict';
import { constants, type ClientHttp2Stream } from 'node:http2';
import { EventEmitter } from 'node:events';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { CODES, Call, CallError } from './grpc.js';

/** Feeds events to a call, and returns its messages and the code of its end. */
function outcomeOf(events: [name: string, value?: unknown][]): unknown[] {
  const stream = Object.assign(new EventEmitter(), { close() {}, resume() {} });
  const heard: unknown[] = [];
  const listener = {
    message: (bytes: Buffer) => heard.push(bytes.toString()),
    ended: (error: CallError | undefined) => heard.push(error?.code ?? 0),
  };
  void new Call(
    stream as unknown as ClientHttp2Stream,
    listener,
    () => new CallError(CODES.UNAVAILABLE, 'lost'),
  );
  for (const [name, value] of events) stream.emit(name, value);
  return heard;
}

const OK: [string, unknown?][] = [['trailers', { 'grpc-status': '0' }], ['end'], ['close']];

test('messages do not depend on the boundaries of chunks', () => {
  const texts = ['', 'a', 'b'.repeat(300), '', 'cd'];
  const bytes = Buffer.concat(
    texts.flatMap((it) => [Buffer.of(0, 0, 0, it.length >> 8, it.length), Buffer.from(it)]),
  );
  for (let size = 1; size <= bytes.length; size++) {
    const chunks: [string, Buffer][] = [];
    for (let at = 0; at < bytes.length; at += size) chunks.push(['data', bytes.subarray(at, at + size)]);
    assert.deepEqual(outcomeOf([...chunks, ...OK]), [...texts, 0], `by ${size}`);
  }
});

test('a call succeeds only if its status says so and all its data was read', () => {
  assert.deepEqual(outcomeOf([['end'], ['close']]), [CODES.UNAVAILABLE]);
  assert.deepEqual(outcomeOf([OK[0]!, ['close']]), [CODES.UNAVAILABLE]);
  assert.deepEqual(outcomeOf([['response', { ':status': 502 }], ...OK]), [CODES.UNAVAILABLE]);
  assert.deepEqual(outcomeOf([['response', { ':status': 200, 'grpc-status': '12' }], ...OK]), [12]);
  assert.deepEqual(outcomeOf([['data', Buffer.of(0, 255, 0, 0, 0)], ...OK]), [CODES.INTERNAL]);
});

test('a cancelled call sends nothing more, and resets its stream only after the current read', async () => {
  const sent: unknown[] = [];
  const record = (it: unknown) => sent.push(it);
  const methods = { writable: true, close: record, write: record, end: record, resume() {} };
  const stream = Object.assign(new EventEmitter(), methods);
  const call = new Call(
    stream as unknown as ClientHttp2Stream,
    { message() {}, ended() {} },
    () => new CallError(CODES.UNAVAILABLE, 'lost'),
  );
  stream.emit('response', { ':status': 504 });
  call.write(Buffer.of(1));
  call.end();
  await new Promise((resolve) => process.nextTick(resolve));
  assert.deepEqual(sent, []);
  await nextTurn();
  assert.deepEqual(sent, [constants.NGHTTP2_CANCEL]);
});
