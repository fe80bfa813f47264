import { digest, welcome } from './jobs.js';

// perform_async; the id makes it a unique job
const first = await welcome.submit('ada@example.com', { id: 'welcome-ada' });
const second = await welcome.submit('ada@example.com', { id: 'welcome-ada' });
console.log(await first.result(), second.created ? 'twice' : 'once');

// perform_in
await welcome.submit('grace@example.com', { in: '3d' });

await welcome.submit('nobody', { id: 'welcome-nobody' });
console.log(await (await digest.submit(['ada', 'grace', 'edsger'])).result());
