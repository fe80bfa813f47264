// The hooks with which the testing module keeps requests away from the real cluster.
import type { Cluster } from './access.js';
import type { Nodes } from './nodes.js';
import type { Method } from './wire/message.js';

/** Answers requests in place of a cluster. */
export type Substitute = (method: Method<any, any>, request: Buffer, hasStore: boolean) => Promise<Buffer>;

export const testing: {
  /** Answers the requests of all clients. `inline` and `capture` set it. */
  substitute?: Substitute | undefined;
  /** Where a request for this cluster goes instead, if it must not reach it. */
  divert?: (cluster: Cluster) => Substitute | Nodes | undefined;
} = {};
