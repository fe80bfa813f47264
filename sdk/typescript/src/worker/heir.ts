// Speaks for a worker whose process is dead, and every function with it, so that nobody waits for its leases.
//
// It is a session of the same instance that drains and holds nothing. What the leader still counts as
// running there it is sent again, and reports.
import type { Cluster } from '../access.js';
import { AttemptReport, type LeaderToWorker } from '../wire/schema.js';
import { Link, type Speaker } from './link.js';

/** What the heir of a worker must know. */
export interface Heir {
  name: string;
  instance: number;
  leaseMs: number;
  cluster: Cluster;
}

/** Unheard for so long, it lets the leases end by themselves. */
const PATIENCE = 10_000;

/** Delivers the reports that the worker left (serialized, in base64), and reports its other attempts as lost. */
export async function speak(
  { name, instance, leaseMs, cluster }: Heir,
  exitReports: string[],
): Promise<void> {
  const left = exitReports.map((report) => AttemptReport.decode(Buffer.from(report, 'base64')));
  const leftTokens = new Set(left.map(({ token }) => token));
  const unacknowledged = new Set(leftTokens);
  let isHeard = false;
  const speaker: Speaker = {
    hello: () => ({ name, instance, leaseMs, slots: 1, draining: true, durable: true, readsKeyRun: true }),
    welcomed: () => {
      link.send({ draining: {} });
      // The leader does not resend an attempt whose lease it has stopped extending, so these go out unasked.
      for (const report of left)
        if (unacknowledged.has(report.token)) link.send({ reports: { reports: [report] } });
      link.sendHeartbeat(1, []);
    },
    hear: (frame) => {
      if (frame.open) report(frame.open);
      // What it is sent again comes before this answer.
      if (frame.renewed) isHeard = true;
      for (const { first, last } of frame.acknowledged?.ranges ?? []) {
        for (const token of unacknowledged) if (token >= first && token <= last) unacknowledged.delete(token);
      }
      if (isHeard && unacknowledged.size === 0) link.close();
    },
    beat: () => {},
    parted: () => {},
  };
  const link = new Link(cluster, speaker);
  const timer = setTimeout(() => link.close(), PATIENCE);
  await link.run();
  clearTimeout(timer);

  function report({ assignments }: NonNullable<LeaderToWorker['open']>): void {
    // Their functions may have run, so they are never reported as interrupted or not started.
    const reports = assignments
      .filter(({ token }) => !leftTokens.has(token))
      .map(({ token }) => ({ token, outcome: 'lost' as const, error: 'the worker process exited' }));
    for (const { token } of reports) unacknowledged.add(token);
    if (reports.length > 0) link.send({ reports: { reports } });
  }
}
