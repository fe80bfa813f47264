// Writes the .proto files as a protobufjs descriptor in a module, so that the SDK reads no file at run time
// and bundlers can include it. Usage: descriptor.mjs PROTO_FOLDER OUT
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import protobuf from 'protobufjs';

const [folder, out] = process.argv.slice(2);
const root = new protobuf.Root();
root.resolvePath = (_, target) => join(folder, target.slice(target.indexOf('dtask/v1/')));
root.loadSync(['dtask/v1/admin.proto', 'dtask/v1/task.proto', 'dtask/v1/worker.proto']);
writeFileSync(out, `export const DESCRIPTOR: string = ${JSON.stringify(JSON.stringify(root))};\n`);
