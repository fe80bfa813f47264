// Bundles the programs that a worker starts, and writes their source as strings in a module. A worker can
// then start them from an application's bundle, which has no other files. Usage: embed.mjs OUT_FOLDER
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buildSync } from 'esbuild';

const PROGRAMS = {
  WATCHDOG_PROCESS: 'src/worker/watchdog-process.ts',
  WATCHDOG_THREAD: 'src/worker/watchdog-thread.ts',
};

const [out] = process.argv.slice(2);
const libraries = new Set();
const constants = Object.entries(PROGRAMS).map(([name, entry]) => {
  const options = { bundle: true, minify: true, platform: 'node', target: 'node20', metafile: true };
  const { outputFiles, metafile } = buildSync({ ...options, entryPoints: [entry], write: false });
  for (const input of Object.keys(metafile.inputs)) {
    const library = /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(input);
    if (library) libraries.add(library[0]);
  }
  return `export const ${name}: string = ${JSON.stringify(outputFiles[0].text)};\n`;
});

const licenses = [...libraries].sort().map((folder) => {
  const file = readdirSync(folder).find((name) => /^licen[sc]e/i.test(name));
  if (!file) throw new Error(`cannot embed ${folder}: it has no license file`);
  const { name, version } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'));
  return `\n==== ${name} ${version}\n\n${readFileSync(join(folder, file), 'utf8')}`;
});

mkdirSync(out, { recursive: true });
writeFileSync(join(out, 'programs.ts'), constants.join(''));
writeFileSync('NOTICE', `dist/worker/generated/programs.js contains these libraries.\n${licenses.join('')}`);
