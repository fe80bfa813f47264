import { Worker } from 'dtask';
import { digest, welcome } from './jobs.js';

// sidekiq -c 10 -q mail -q default
await new Worker({ tasks: [welcome, digest], slots: 10, queues: ['mail', 'default'] }).run();
