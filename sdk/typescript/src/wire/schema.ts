// The messages and services of the protocol. `scripts/build` generates `generated/` from the .proto files.
import protobuf from 'protobufjs/light.js';
import { DESCRIPTOR } from './generated/descriptor.js';
import type { AttemptAssignment__Output } from './generated/dtask/v1/AttemptAssignment.js';
import type { AttemptOutcome__Output } from './generated/dtask/v1/AttemptOutcome.js';
import type { AttemptReport__Output } from './generated/dtask/v1/AttemptReport.js';
import type { Error__Output } from './generated/dtask/v1/Error.js';
import type { Event__Output } from './generated/dtask/v1/Event.js';
import type { Execution__Output } from './generated/dtask/v1/Execution.js';
import type { JournalEntry__Output } from './generated/dtask/v1/JournalEntry.js';
import type { JournalWrite__Output } from './generated/dtask/v1/JournalWrite.js';
import type { JournalWritten__Output } from './generated/dtask/v1/JournalWritten.js';
import type { LeaderToWorker__Output } from './generated/dtask/v1/LeaderToWorker.js';
import type { ListTasksRequest__Output } from './generated/dtask/v1/ListTasksRequest.js';
import type { Queue__Output } from './generated/dtask/v1/Queue.js';
import type { Run__Output } from './generated/dtask/v1/Run.js';
import type { StartedAttempt__Output } from './generated/dtask/v1/StartedAttempt.js';
import type { Step__Output } from './generated/dtask/v1/Step.js';
import type { StepState__Output } from './generated/dtask/v1/StepState.js';
import type { StopReason__Output } from './generated/dtask/v1/StopReason.js';
import type { SubmitResult__Output } from './generated/dtask/v1/SubmitResult.js';
import type { Task__Output } from './generated/dtask/v1/Task.js';
import type { TaskSpec__Output } from './generated/dtask/v1/TaskSpec.js';
import type { TaskStatus__Output } from './generated/dtask/v1/TaskStatus.js';
import type { TokenRange__Output } from './generated/dtask/v1/TokenRange.js';
import type { Wait__Output } from './generated/dtask/v1/Wait.js';
import type { WorkerHello__Output } from './generated/dtask/v1/WorkerHello.js';
import type { WorkerToLeader__Output } from './generated/dtask/v1/WorkerToLeader.js';
import type { QueueServiceDefinition } from './generated/dtask/v1/QueueService.js';
import type { WorkerAdminServiceDefinition } from './generated/dtask/v1/WorkerAdminService.js';
import type { TaskServiceDefinition } from './generated/dtask/v1/TaskService.js';
import type { WorkerServiceDefinition } from './generated/dtask/v1/WorkerService.js';
import { Message, type Method } from './message.js';

/** The common prefix of an enum's values, such as `TASK_STATUS`. */
type Prefix<Enum> = Enum extends `${infer Start}_UNSPECIFIED` ? Start : never;
type Words<Enum, Start extends string> = Enum extends `${Start}_${infer Word}` ? Lowercase<Word> : Enum;

/** A generated type as `Message` decodes it. */
type Plain<T> = [T] extends [string | undefined]
  ? Words<T, Prefix<T>>
  : T extends Uint8Array
    ? Uint8Array
    : T extends (infer Item)[]
      ? Plain<Item>[]
      : T extends object
        ? { [Key in keyof T]: Plain<T[Key]> }
        : T;

type Service<Definition> = {
  [Name in keyof Definition as string extends Name ? never : Uncapitalize<Name & string>]: MethodOf<
    Definition[Name]
  >;
};
type MethodOf<Definition> = Definition extends {
  requestDeserialize(bytes: Buffer): infer Ask;
  responseDeserialize(bytes: Buffer): infer Answer;
}
  ? Method<Plain<Ask>, Plain<Answer>>
  : never;

export type AttemptAssignment = Plain<AttemptAssignment__Output>;
export type AttemptOutcome = Plain<AttemptOutcome__Output>;
export type AttemptReport = Plain<AttemptReport__Output>;
export type Error = Plain<Error__Output>;
export type Event = Plain<Event__Output>;
export type Execution = Plain<Execution__Output>;
export type JournalEntry = Omit<Plain<JournalEntry__Output>, 'task'> & { task?: number };
export type JournalWrite = Plain<JournalWrite__Output>;
export type JournalWritten = Plain<JournalWritten__Output>;
export type LeaderToWorker = Plain<LeaderToWorker__Output>;
export type ListTasksRequest = Plain<ListTasksRequest__Output>;
export type Queue = Plain<Queue__Output>;
export type Run = Plain<Run__Output>;
export type StartedAttempt = Plain<StartedAttempt__Output>;
export type Step = Plain<Step__Output>;
export type StepState = Plain<StepState__Output>;
export type StopReason = Plain<StopReason__Output>;
export type SubmitResult = Plain<SubmitResult__Output>;
export type Task = Plain<Task__Output>;
export type TaskSpec = Plain<TaskSpec__Output>;
export type TaskStatus = Plain<TaskStatus__Output>;
export type TokenRange = Plain<TokenRange__Output>;
export type Wait = Plain<Wait__Output>;
export type WorkerHello = Plain<WorkerHello__Output>;
export type WorkerToLeader = Plain<WorkerToLeader__Output>;

const root = protobuf.Root.fromJSON(JSON.parse(DESCRIPTOR, enumWords)).resolveAll();

export const AttemptReport: Message<AttemptReport> = message('AttemptReport');
export const Error: Message<Error> = message('Error');
export const TaskSpec: Message<TaskSpec> = message('TaskSpec');
export const QueueService: Service<QueueServiceDefinition> = service('QueueService');
export const WorkerAdminService: Service<WorkerAdminServiceDefinition> = service('WorkerAdminService');
export const TaskService: Service<TaskServiceDefinition> = service('TaskService');
export const WorkerService: Service<WorkerServiceDefinition> = service('WorkerService');

/** `google.rpc.Status`, in which gRPC carries the details of an error. */
export const Status: Message<{ details: { typeUrl: string; value: Uint8Array }[] }> = new Message(
  protobuf.Root.fromJSON({
    nested: {
      Any: { fields: { typeUrl: { id: 1, type: 'string' }, value: { id: 2, type: 'bytes' } } },
      Status: { fields: { details: { id: 3, type: 'Any', rule: 'repeated' } } },
    },
  }).lookupType('Status'),
);

/** `SubmitTasks` for specs that are encoded already, and may have fields that this release does not know. */
export const SubmitEncoded: Method<{ tasks: Uint8Array[]; retry: boolean }, { results: SubmitResult[] }> = {
  ...TaskService.submitTasks,
  ask: withFields({ tasks: { id: 1, type: 'bytes', rule: 'repeated' }, retry: { id: 15, type: 'bool' } }),
};

/** The one field of `GetSettings` that the SDK reads. The descriptor does not include the cluster service. */
export const GetRetention: Method<object, { retain?: number }> = {
  path: '/dtask.v1.ClusterService/GetSettings',
  ask: withFields({}),
  answer: withFields({ retain: { id: 5, type: 'int64' } }),
};

/** The one field of `GetCluster` that the SDK reads: the node's clock. */
export const GetClock: Method<object, { now?: number }> = {
  path: '/dtask.v1.ClusterService/GetCluster',
  ask: withFields({}),
  answer: withFields({ now: { id: 28, type: 'int64' } }),
};

function withFields<T>(fields: Record<string, protobuf.IField>): Message<T> {
  return new Message(protobuf.Root.fromJSON({ nested: { Part: { fields } } }).lookupType('Part'));
}

/** The codec of the message type with this name. */
export function message<T>(name: string): Message<T> {
  return new Message(root.lookupType(`dtask.v1.${name}`));
}

function service<Methods>(name: string): Methods {
  const methods = root.lookupService(`dtask.v1.${name}`).methodsArray.map((it) => [
    it.name.charAt(0).toLowerCase() + it.name.slice(1),
    {
      path: `/dtask.v1.${name}/${it.name}`,
      ask: message(it.requestType),
      answer: message(it.responseType),
    },
  ]);
  return Object.fromEntries(methods);
}

/** A JSON reviver that renames the values of each enum: `TASK_STATUS_RUNNING` becomes `running`. */
function enumWords(key: string, value: object): object {
  const first = key === 'values' ? Object.keys(value)[0] : undefined;
  if (!first?.endsWith('_UNSPECIFIED')) return value;
  const start = first.length - 'UNSPECIFIED'.length;
  return Object.fromEntries(Object.entries(value).map(([name, id]) => [name.slice(start).toLowerCase(), id]));
}
