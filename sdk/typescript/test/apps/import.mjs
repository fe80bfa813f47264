import { Client, Fail, TaskFailed, Worker, task } from 'dtask';
import program from './program.cjs';

void program({ Client, Fail, TaskFailed, Worker, task });
