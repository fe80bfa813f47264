// A client and a worker run from a single bundled file, in both module systems.
// Bundling is slow, so `check` runs this file once, and each bundle runs on every Node.js in `DTASK_NODES`.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { readdirSync, rmSync } from 'node:fs';
import { basename, delimiter, dirname, join } from 'node:path';
import { after, test } from 'node:test';
import { promisify } from 'node:util';
import { startScheduler } from 'dtask/testing';
import { build } from 'esbuild';
import webpack from 'webpack';
import { temporary } from './kit.js';

interface Bundle {
  entry: string;
  out: string;
  isModule: boolean;
  minify: boolean;
}

/** esbuild needs this in an ES module to let CommonJS code load Node's built-in modules. */
const BANNER = "import { createRequire } from 'node:module'; const require = createRequire(import.meta.url);";

const BUNDLERS = {
  async esbuild({ entry, out, isModule, minify }: Bundle) {
    const format = isModule ? ({ format: 'esm', banner: { js: BANNER } } as const) : {};
    const options = { entryPoints: [entry], outfile: out, bundle: true, minify, ...format };
    assert.deepEqual((await build({ ...options, platform: 'node' })).warnings, []);
  },
  async webpack({ entry, out, isModule, minify }: Bundle) {
    const options: webpack.Configuration = {
      entry,
      mode: 'production',
      target: 'node20',
      optimization: { minimize: minify },
      output: { path: dirname(out), filename: basename(out), module: isModule },
    };
    const compiler = webpack(options);
    const stats = await promisify(compiler.run.bind(compiler))();
    assert.equal(stats?.toString('errors-warnings').match(/ERROR|WARNING/), null, stats?.toString());
  },
};

const ALL = (['esbuild', 'webpack'] as const).flatMap((bundler) =>
  ['import.mjs', 'require.cjs'].flatMap((source) =>
    ['out.mjs', 'out.cjs'].flatMap((out) =>
      [true, false].map((minify) => [bundler, source, out, minify] as const),
    ),
  ),
);
const QUICK: typeof ALL = [
  ['esbuild', 'import.mjs', 'out.mjs', true],
  ['esbuild', 'require.cjs', 'out.cjs', false],
  ['webpack', 'import.mjs', 'out.cjs', false],
];

const NODES = process.env['DTASK_NODES']?.split(delimiter).filter(Boolean) ?? [process.execPath];
const scheduler = await startScheduler();
after(() => scheduler.stop());

for (const [bundler, source, name, minify] of process.env['DTASK_LONG'] === '1' ? ALL : QUICK) {
  test(`${source} runs as ${name} from ${bundler}${minify ? ', minified' : ''}`, async (t) => {
    const cwd = temporary();
    t.after(() => rmSync(cwd, { recursive: true }));
    const entry = join(import.meta.dirname, '../apps', source);
    await BUNDLERS[bundler]({ entry, out: join(cwd, name), isModule: name.endsWith('.mjs'), minify });
    for (const other of readdirSync(cwd)) if (other !== name) rmSync(join(cwd, other));

    for (const node of NODES) {
      const queue = randomUUID();
      const env = {
        ...process.env,
        DTASK_SERVER: scheduler.servers.join(),
        DTASK_QUEUE: queue,
        DTASK_NAME: queue,
      };
      const worker = spawn(node, [name, 'worker'], { cwd, env, stdio: 'ignore' });
      t.after(() => worker.kill('SIGKILL'));
      const { stdout } = await promisify(execFile)(node, [name, 'client'], { cwd, env });
      // The lease is an hour, so only the watchdog can have reported the crash.
      assert.match(stdout, /^hello Ada\nTaskFailed .*no name\nTaskFailed .*the worker process exited\n$/);
    }
  });
}
