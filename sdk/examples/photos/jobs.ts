// The background jobs of a photo library. A scan imports files, and each import fans out to other queues.
import { Client, task, type Outcome } from "dtask";

/** These stand in for the disk and the database. */
export const files = ["beach.jpg", "broken.jpg", "city.jpg"];
export const thumbnails = new Set<string>();
export const failures: string[] = [];

class UnsupportedFormat extends Error {}

const report = task(
  "report",
  ({ type, input, error, errorClass }: Outcome) => {
    failures.push(`${type} of ${input}: ${errorClass}: ${error}`);
  },
  { queue: "reports" },
);

export const client = new Client({ onFailure: report });
/** An error is not retried, but a job survives one crash of its worker. */
const defaults = { client, retries: 0, lostRetries: 1 };

const thumbnail = task(
  "thumbnail",
  (file: string) => {
    if (file.startsWith("broken")) throw new UnsupportedFormat("not an image");
    thumbnails.add(file);
  },
  { ...defaults, queue: "thumbnails" },
);

const metadata = task("metadata", ({ file }: { file: string }) => file.length, { ...defaults, queue: "metadata" });

export const scan = task(
  "scan",
  async (folder: string, { progress }) => {
    await client.submitBatch(
      files.flatMap((file) => [
        { type: thumbnail, input: file, unique: `${folder}/${file}` },
        { type: metadata, input: { file }, priority: 7 },
      ]),
    );
    progress(100, "queued", { files: files.length });
    return files.length;
  },
  { ...defaults, queue: "library" },
);

export const startScan = (folder: string) => scan.submit(folder, { unique: folder });
export const tasks = [report, thumbnail, metadata, scan];
