// The role of a task, which the web UI reads from its ID.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

// lit-html needs a document when it loads.
Object.assign(globalThis, { document: { createComment: () => ({}), createTreeWalker: () => ({}) } });
const { labels, roleOf } = await import('../../runtime/web/identity.js');

test('each ID of the shared table has its role, root and owner', () => {
  const table = readFileSync(new URL('../../sdk/conformance/roles.tsv', import.meta.url), 'utf8');
  const rows = table.split('\n').filter((line) => line && !line.startsWith('#'));
  assert.ok(rows.length > 0);
  for (const row of rows) {
    const [id] = row.split('\t');
    const { role, root, owner } = roleOf(id);
    assert.equal([id, role, root, owner || '-'].join('\t'), row);
  }
});

test('the name of a step or a hook is shown only if it adds to the ID', () => {
  for (const [id, name, shown] of [
    ['team/etl~17~on_finish.1', 'team/etl~on_finish.1', ''],
    ['team/report~on_failure.25', 'report~on_failure', ''],
    ['order~child.23', 'order~child', 'order~child'],
    ['cluster~failure.27', 'report~failure', 'report~failure'],
  ]) {
    assert.deepEqual(labels({ id, name }), [id, shown]);
  }
});
