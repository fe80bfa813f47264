// Access files as editors and people write them, and the forms of a server address.
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { clusterOf } from './access.js';

const folder = mkdtempSync(join(tmpdir(), 'dtask-'));
after(() => rmSync(folder, { recursive: true }));

const access = { servers: ['[::1]:7100', 'b:2'], token: 'w7.secret#1', authority: 'BEGIN\nEND\n' };
const text = 'servers = ["[::1]:7100", "b:2"]\ntoken = "w7.secret#1"\nauthority = """\nBEGIN\nEND\n"""\n';

function read(content: string | Buffer) {
  const file = join(folder, 'w7.access');
  writeFileSync(file, content);
  return clusterOf({ access: file }).access;
}

for (const [form, content] of Object.entries({
  'an IPv6 address': text,
  'a byte order mark': `\ufeff${text}`,
  'Windows line endings': text.replaceAll('\n', '\r\n'),
  'UTF-16': Buffer.from(`\ufeff${text}`, 'utf16le'),
  'big-endian UTF-16': Buffer.from(`\ufeff${text}`, 'utf16le').swap16(),
  comments: `# token = "old"\n${text.replace(', ', ', # node [1]\n  ').replace('#1"', '#1" # "rotated"')}`,
  'indentation and other quotes': text.replace('"b:2"', "'b:2',").replace('token', '  "token"'),
  'every line indented': text.replace(/^/gm, '  '),
  'an old token in a table': `${text}[old]\ntoken = "revoked"\n`,
})) {
  test(`an access file with ${form} is read`, () => assert.deepEqual(read(content), access));
}

test('the error for an invalid access file names the cause, but not the token', () => {
  for (const [content, cause] of [
    [text.replace('#1"', '#1'), /invalid TOML at line 2/],
    [`${text}token = "w7.secret"\n`, /invalid TOML at line 7/],
    [text.replace('"b:2"', '2'), /`servers` must be an array of strings/],
    [text.replace('token', 'tokn'), /`token` must be a string/],
  ] as const) {
    assert.throws(
      () => read(content),
      ({ message }: Error) => cause.test(message) && !message.includes('secret'),
    );
  }
});

for (const [encoding, content] of Object.entries({
  'Latin-1': Buffer.from(text.replace('secret', 'secrét'), 'latin1'),
  'UTF-16 without a byte order mark': Buffer.from(text, 'utf16le'),
  'UTF-16 with half of a surrogate pair': Buffer.from(`\ufeff# \ud800\n${text}`, 'utf16le'),
  'UTF-32': Buffer.from(Uint32Array.from(`\ufeff${text}`, (it) => it.charCodeAt(0)).buffer),
})) {
  test(`an access file in ${encoding} is refused`, () => {
    assert.throws(() => read(content), /w7\.access .* save the file as UTF-8/);
  });
}

test('an endless access file is refused', () => {
  assert.throws(() => clusterOf({ access: '/dev/zero' }), /larger than the limit of 16 MiB/);
});

test('an IPv6 address needs brackets and a port', () => {
  assert.deepEqual(clusterOf({ servers: '[::1]:1, [2001:db8::1]:2' }).servers, [
    '[::1]:1',
    '[2001:db8::1]:2',
  ]);
  for (const servers of ['::1', '::1:7100', '[::1]', '[host]:1', 'host:70000']) {
    assert.throws(() => clusterOf({ servers }), /\[ADDRESS]:PORT/);
  }
});
