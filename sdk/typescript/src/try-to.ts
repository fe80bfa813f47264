// Treats an error as a missing value.

/** Returns `undefined` if `read` throws. */
export function tryTo<Result>(read: () => Result): Result | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
