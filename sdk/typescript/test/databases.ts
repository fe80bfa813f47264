// Real databases for the tests of the outbox, behind one small interface.
//
// better-sqlite3 needs a native build, so SQLite is `node:sqlite` where that exists, and otherwise libsql, which has
// the API of better-sqlite3. Set DTASK_SQLITE to the folder of a built better-sqlite3 to use that instead.
import { execFileSync, spawn } from 'node:child_process';
import { existsSync, readdirSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import type BetterSqlite from 'better-sqlite3';
import pg from 'pg';
import { temporary } from './kit.js';

const require = createRequire(import.meta.url);

export function openSqlite(path: string): BetterSqlite.Database {
  const hasOwn = Number.parseInt(process.versions.node) >= 24;
  const driver = require(process.env['DTASK_SQLITE'] || (hasOwn ? 'node:sqlite' : 'libsql'));
  const database = new (driver.DatabaseSync ?? driver)(path);
  database.exec('PRAGMA busy_timeout = 60000; PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF');
  return database;
}

/** Starts PostgreSQL behind a socket of its own. It ends with this process. Returns its URL. */
export function startPostgres(): string {
  const folder = temporary();
  // Debian keeps the programs off the PATH, and they refuse to run as root.
  const debian = '/usr/lib/postgresql';
  const programs = existsSync(debian) ? join(debian, readdirSync(debian).sort().at(-1)!, 'bin') : '';
  const user = process.getuid?.() === 0 ? ['runuser', '-u', 'postgres', '--'] : [];
  if (user.length > 0) execFileSync('chown', ['postgres', folder]);
  const line = (program: string, ...words: string[]) => [
    ...user,
    join(programs, program),
    '-D',
    'data',
    ...words,
  ];
  const call = ([program, ...words]: string[]) => execFileSync(program!, words, { cwd: folder });
  call(line('initdb', '--no-sync', '--auth=trust', '--username=shop', '--encoding=UTF8', '--no-locale'));
  call(line('pg_ctl', 'start', '--log=log', '-o', `-F -h '' -k ${folder}`));
  // The shell's input ends however this process ends, even if the test runner kills it.
  const stop = ['-c', 'cat; "$@"; rm -r "$0"', folder, ...line('pg_ctl', 'stop', '--mode=immediate')];
  spawn('sh', stop, { cwd: folder, detached: true, stdio: ['pipe', 'ignore', 'ignore'] }).unref();
  return `postgresql://shop@/postgres?host=${folder}`;
}

/** A connection to the database at a PostgreSQL URL or a SQLite path. */
export class Database {
  /** For the option `database`. */
  readonly handle: pg.Pool | BetterSqlite.Database;

  constructor(readonly url: string) {
    const isPostgres = url.startsWith('postgresql:');
    this.handle = isPostgres
      ? new pg.Pool({ connectionString: url, allowExitOnIdle: true })
      : openSqlite(url);
  }

  /** Runs a statement whose parameters are `$1`, `$2` and so on, in that order. */
  async query(sql: string, values: unknown[] = [], connection: any = this.handle): Promise<any[]> {
    if (connection.query) return (await connection.query(sql, values)).rows;
    if (sql.startsWith('CREATE')) return (connection.exec(sql), []);
    return connection.prepare(sql.replace(/\$\d/g, '?')).all(...values);
  }

  /** Runs `body` in a transaction, which ends with the statement `end`. */
  async transaction<Result>(body: (connection: any) => Result, end = 'COMMIT'): Promise<Awaited<Result>> {
    const connection: any = this.handle instanceof pg.Pool ? await this.handle.connect() : this.handle;
    const run = (sql: string) => (connection.query ? connection.query(sql) : connection.exec(sql));
    await run(connection.query ? 'BEGIN' : 'BEGIN IMMEDIATE');
    try {
      return await body(connection);
    } catch (error) {
      end = 'ROLLBACK';
      throw error;
    } finally {
      await run(end);
      connection.release?.();
    }
  }
}
