import assert from 'node:assert/strict';
import { mkdtempSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { clusterOf } from './access.js';

const file = join(mkdtempSync(join(tmpdir(), 'dtask-')), 'w7.access');
writeFileSync(
  file,
  'servers = ["10.0.0.1:7100", "10.0.0.2:7100"]\ntoken = "w7.abc"\nauthority = """\n-----BEGIN-----\nx=\n-----END-----\n"""\n',
);

test('an access file has servers, token and authority; `servers` names other nodes than it does', () => {
  const { servers, access } = clusterOf({ access: file });
  assert.deepEqual(servers, ['10.0.0.1:7100', '10.0.0.2:7100']);
  assert.equal(access?.token, 'w7.abc');
  assert.equal(access?.authority, '-----BEGIN-----\nx=\n-----END-----\n');
  assert.deepEqual(clusterOf({ access: file, servers: 'a:1, b:2' }).servers, ['a:1', 'b:2']);
});

test('the environment says what the options do not', () => {
  process.env['DTASK_SERVER'] = 'c:3';
  process.env['DTASK_ACCESS'] = file;
  try {
    assert.deepEqual(clusterOf({}).servers, ['c:3']);
    assert.equal(clusterOf({}).access?.token, 'w7.abc');
    assert.deepEqual(clusterOf({ servers: ['d:4'] }).servers, ['d:4']);
  } finally {
    delete process.env['DTASK_SERVER'];
    delete process.env['DTASK_ACCESS'];
  }
  assert.deepEqual(clusterOf({}).servers, ['127.0.0.1:7100']);
});

test('what is no address, and what is no access file, is told', () => {
  assert.throws(() => clusterOf({ servers: 'http://a:1' }), /expected HOST:PORT/);
  assert.throws(() => clusterOf({ access: __filename }), /is not a valid access file/);
});
