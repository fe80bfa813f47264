// The client against scripted HTTP/2 servers: broken responses, slow addresses and the lifetime of connections.
import assert from 'node:assert/strict';
import dns from 'node:dns';
import { once } from 'node:events';
import { constants, createServer, type IncomingHttpHeaders, type ServerHttp2Stream } from 'node:http2';
import net, { type AddressInfo, type Socket } from 'node:net';
import { describe, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { Client, type DTaskError } from 'dtask';

type Handler = (stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => void;
const GRPC = { 'content-type': 'application/grpc' };
/** `SubmitTaskRequest.retry`, encoded. */
const RETRY = [15 << 3, 1];

/** `admit` decides when the server begins to speak on a new connection. */
async function serve(t: TestContext, handler: Handler, admit = async (): Promise<unknown> => 0) {
  const sockets = new Set<Socket>();
  const http = createServer().on('stream', (stream, headers) =>
    handler(stream.on('error', () => {}).resume(), headers),
  );
  const server = net.createServer((socket) => {
    sockets.add(socket.on('error', () => {}).on('close', () => sockets.delete(socket)));
    void admit().then(() => http.emit('connection', socket));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => (server.close(), sockets.forEach((it) => it.destroy())));
  const { port } = server.address() as AddressInfo;
  const servers = `127.0.0.1:${port}`;
  return { client: new Client({ servers }), servers, port, sockets };
}

/** Responds with an empty message, which is valid for every call. */
function succeed(stream: ServerHttp2Stream): void {
  stream.respond(GRPC, { waitForTrailers: true });
  stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' })).end(Buffer.alloc(5));
}

const only = (headers: object) => (stream: ServerHttp2Stream) =>
  stream.respond({ ...headers }, { endStream: true });
const refuse = (stream: ServerHttp2Stream) => stream.close(constants.NGHTTP2_REFUSED_STREAM);

describe('the transport', { concurrency: true, timeout: 100_000 }, () => {
  const rejections: [string, Handler, string, RegExp][] = [
    [
      'undecodable details',
      only({ 'grpc-status': '3', 'grpc-message': 'odd%', 'grpc-status-details-bin': 'CgVo' }),
      'INTERNAL',
      /odd%/,
    ],
    ['HTTP 413', only({ ':status': 413 }), 'PAYLOAD_TOO_LARGE', /HTTP status 413/],
    ['HTTP 400', only({ ':status': 400 }), 'UNREACHABLE', /HTTP status 400/],
    ['a redirect', only({ ':status': 302 }), 'UNREACHABLE', /HTTP status 302/],
    ['a web page', only({ 'content-type': 'text/html' }), 'UNREACHABLE', /text\/html/],
    ['status 8', only({ 'grpc-status': '8', 'grpc-message': 'over%20quota' }), 'QUEUE_FULL', /over quota/],
    ['a refused stream', refuse, 'UNREACHABLE', /REFUSED_STREAM/],
  ];
  for (const [name, handler, reason, message] of rejections) {
    test(`reports ${name} with the cause after a few tries`, async (t) => {
      let tries = 0;
      const { client } = await serve(t, (stream, headers) => {
        if (headers[':path']!.includes('Submit')) tries++;
        handler(stream, headers);
      });
      const submit = client.submit('mail', 1);
      const isFinal = reason === 'INTERNAL' || reason === 'PAYLOAD_TOO_LARGE';
      await assert.rejects(submit, { reason: isFinal ? reason : 'OUTCOME_UNKNOWN', message });
      await assert.rejects(client.queues(), { reason, message });
      await assert.rejects(submit, ({ cause }: DTaskError) => cause instanceof Error);
      assert.ok(tries < 10, `${tries} tries`);
    });
  }

  test('repeats a refused stream, and sends its timeout', async (t) => {
    const timeouts: unknown[] = [];
    const { client } = await serve(t, (stream, headers) =>
      (timeouts.push(headers['grpc-timeout']) === 1 ? refuse : succeed)(stream),
    );
    await client.workers();
    assert.match(String(timeouts[0]), /^\d{1,8}S$/);
  });

  for (const [name, handler] of rejections.slice(2)) {
    test(`outlasts ${name} from a server that has worked, and marks each resend`, async (t) => {
      const requests: Buffer[] = [];
      const { client } = await serve(t, (stream, headers) => {
        if (!headers[':path']!.includes('Submit')) return succeed(stream);
        stream.once('data', (bytes: Buffer) =>
          (requests.push(bytes) > 9 ? succeed : handler)(stream, headers),
        );
      });
      await client.workers();
      await client.submit('mail', 1);
      for (const bytes of requests.slice(1)) assert.deepEqual([...bytes.subarray(-2)], RETRY);
    });
  }

  test('races the addresses of a name', async (t) => {
    const { port } = await serve(t, succeed, () => sleep(700));
    const silent = net.createServer((socket) => socket.on('error', () => {}).resume());
    await once(silent.listen(port, '127.0.0.2'), 'listening');
    t.after(() => silent.close());
    const { lookup } = dns;
    let order = [1, 2];
    t.mock.method(dns, 'lookup', (name: string, options: object, done: (...result: unknown[]) => void) => {
      if (name !== 'localhost') return lookup(name, options, done);
      setImmediate(
        done,
        null,
        order.map((last) => ({ address: `127.0.0.${last}`, family: 4 })),
      );
    });
    for (order of [
      [1, 2],
      [2, 1],
    ])
      await new Client({ servers: `localhost:${port}` }).workers();
  });

  test('closes the connection of a dropped client', async (t) => {
    setFlagsFromString('--expose-gc');
    const collect = runInNewContext('gc') as () => void;
    const { servers, sockets } = await serve(t, succeed);
    await Promise.all([1, 2, 3].map(() => new Client({ servers }).workers()));
    for (let round = 0; round < 20 && sockets.size > 0; round++) await sleep(500, collect());
    assert.equal(sockets.size, 0);
  });

  test('closes an idle connection, and opens another', async (t) => {
    const { client, sockets } = await serve(t, succeed);
    await client.workers();
    await once([...sockets][0], 'close', { signal: AbortSignal.timeout(60_000) });
    await client.workers();
  });
});
