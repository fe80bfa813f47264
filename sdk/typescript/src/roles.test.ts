import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { roleOf } from './roles.js';

// `check` runs this file from a copy, and names the repository's `proto` folder.
const proto = process.env['DTASK_PROTO'] ?? join(__dirname, '../../../proto');

test('each id of the shared table has its role, root and owner', () => {
  const table = readFileSync(join(proto, '../sdk/conformance/roles.tsv'), 'utf8');
  const rows = table.split('\n').filter((line) => line && !line.startsWith('#'));
  assert.ok(rows.length > 0);
  for (const row of rows) {
    const id = row.slice(0, row.indexOf('\t'));
    const { role, root, owner = '-' } = roleOf(id);
    assert.equal([id, role, root, owner].join('\t'), row);
  }
});
