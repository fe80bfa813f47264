// The place where large values are kept: its interface, its error, and the implementation for a folder.
import { randomUUID } from 'node:crypto';
import { constants, type Stats } from 'node:fs';
import { type FileHandle, mkdir, open, readFile, rename, rm, stat } from 'node:fs/promises';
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

/**
 * A store in a folder that all clients and workers can reach, such as a shared volume. A folder that it creates is
 * private to this user. Files get the folder's group and permissions.
 */
export class FolderStore implements Store {
  readonly #folder: string;

  constructor(folder: string) {
    if (!folder) throw new TypeError('FolderStore: the path is empty; pass the path of a folder');
    this.#folder = resolve(folder);
  }

  /** Always writes a new file, which renews the value's age and repairs a damaged copy. */
  async put(key: string, bytes: Uint8Array): Promise<void> {
    const path = this.#path(key);
    const parent = await mkdir(dirname(this.#folder), { recursive: true });
    const created = await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    const root = await stat(this.#folder);
    // Every write does this, because the subfolder's creator may have crashed before it.
    const flags = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW;
    await withFile(dirname(path), flags, (folder) => inherit(folder, root, 0o2777)).catch(() => {});
    // The folder's setgid bit applies here. A subfolder loses its own if its creator is not in the group.
    const temporary = join(this.#folder, `${key}.${randomUUID()}.tmp`);
    try {
      await withFile(temporary, 'wx', async (file) => {
        await inherit(file, root, 0o666);
        await file.writeFile(bytes);
        await file.sync();
      });
      await rename(temporary, path);
    } catch (error) {
      await rm(temporary, { force: true });
      throw error;
    }
    // Windows cannot open a directory.
    if (process.platform === 'win32') return;
    // Another process may have created the subfolder without having synced its parent yet.
    const top = dirname(parent ?? created ?? dirname(path));
    for (let folder = path; folder !== top;) {
      await withFile((folder = dirname(folder)), 'r', (it) => it.sync());
    }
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

/** Gives a file the group of the store's folder and these bits of its mode. Root also sets the owner. */
async function inherit(file: FileHandle, root: Stats, bits: number): Promise<void> {
  // Both changes fail on another user's subfolder, and on a file system without permissions.
  await file.chown(process.geteuid?.() === 0 ? root.uid : -1, root.gid).catch(() => {});
  const status = await file.stat();
  let { mode } = root;
  if (status.gid !== root.gid) {
    // This user is not in the folder's group, whose members therefore count as other users here. They get their
    // permissions if the folder keeps all others out. This user's own group gets no more than others.
    const others = (mode & 0o001 ? mode : mode >> 3) & 0o007;
    mode = (mode & 0o700) | (others << 3) | others;
  }
  // A subfolder never loses a permission, because readers may need it for the values that it has.
  await file.chmod((mode | status.mode) & bits).catch(() => {});
}

/** Opens a file for the duration of `use`. A new file is private. */
async function withFile(path: string, flags: string | number, use: (file: FileHandle) => Promise<void>) {
  const file = await open(path, flags, 0o600);
  try {
    await use(file);
  } finally {
    await file.close();
  }
}
