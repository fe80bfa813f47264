// The place where large values are kept: its interface, its error, and the implementation for a folder.
import { randomUUID } from 'node:crypto';
import { mkdir, open, readFile, rename, rm } from 'node:fs/promises';
import { dirname, join, resolve } from 'node:path';
import { brand } from '../classes.js';

/** Keeps values of more than 60 KiB outside the cluster. A key is the SHA-256 of the bytes, in hexadecimal. */
export interface Store {
  /** Stores the bytes durably before it returns or resolves. The key may exist already. */
  put(key: string, bytes: Uint8Array): unknown;
  /** Returns the bytes, or `undefined` if the key does not exist. Any error counts as temporary. */
  get(key: string): Uint8Array | undefined | PromiseLike<Uint8Array | undefined>;
}

/** A large value could not be stored or read. A worker retries the attempt, whatever `retryOn` says. */
export class StoreError extends Error {
  override readonly name = 'StoreError';

  constructor(
    readonly reason:
      'STORE_NOT_CONFIGURED' | 'STORE_UNAVAILABLE' | 'BLOB_MISSING' | 'BLOB_DAMAGED' | 'BLOB_TOO_LARGE',
    /** The value's key in the store. */
    readonly key: string,
    problem: string,
    options?: ErrorOptions,
  ) {
    super(`the large value ${key} ${problem}`, options);
  }
}

brand({ StoreError });

/** A store in a folder that all clients and workers can reach, such as a shared volume. */
export class FolderStore implements Store {
  readonly #folder: string;

  constructor(folder: string) {
    if (!folder) throw new TypeError('FolderStore: the path is empty; pass the path of a folder');
    this.#folder = resolve(folder);
  }

  /** Always writes a new file, which renews the value's age and repairs a damaged copy. */
  async put(key: string, bytes: Uint8Array): Promise<void> {
    const path = this.#path(key);
    const created = await mkdir(dirname(path), { recursive: true });
    const temporary = `${path}.${randomUUID()}.tmp`;
    try {
      await sync(temporary, bytes);
      await rename(temporary, path);
    } catch (error) {
      await rm(temporary, { force: true });
      throw error;
    }
    // Windows cannot open a directory.
    if (process.platform === 'win32') return;
    // Another process may have created the subfolder without having synced its parent yet.
    const top = dirname(created ?? dirname(path));
    for (let folder = path; folder !== top;) await sync((folder = dirname(folder)));
  }

  async get(key: string): Promise<Uint8Array | undefined> {
    return readFile(this.#path(key)).catch((error: NodeJS.ErrnoException) =>
      error.code === 'ENOENT' ? undefined : Promise.reject(error),
    );
  }

  #path(key: string): string {
    if (/^[0-9a-f]{64}$/.test(key)) return join(this.#folder, key.slice(0, 2), key);
    throw new TypeError(`FolderStore: invalid key ${key}; expected 64 lowercase hexadecimal digits`);
  }
}

/** Syncs a directory, or a new file with these bytes. */
async function sync(path: string, bytes?: Uint8Array): Promise<void> {
  const file = await open(path, bytes ? 'wx' : 'r');
  try {
    if (bytes) await file.writeFile(bytes);
    await file.sync();
  } finally {
    await file.close();
  }
}
