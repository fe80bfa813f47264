// The body of the programs that are bundled. It runs a worker or a client, as its argument says.
module.exports = async ({ Client, Fail, TaskFailed, Worker, task }) => {
  const greet = task('greet', (name) => {
    if (!name) throw new Fail('no name');
    return `hello ${name}`;
  });
  const crash = task('crash', () => process.kill(process.pid, 'SIGKILL'));
  if (process.argv[2] === 'worker') return new Worker({ tasks: [greet, crash], lease: '1h' }).run();

  const client = new Client();
  const options = { queue: process.env.DTASK_QUEUE, retries: 0 };
  const outcome = async (type, input) => {
    const job = await client.submit(type, input, options);
    return job
      .result({ timeout: '60s' })
      .catch((error) => (error instanceof TaskFailed ? `${error.name} ${error.detail}` : error));
  };
  console.log(await outcome(greet, 'Ada'));
  console.log(await outcome(greet, ''));
  console.log(await outcome(crash));
};
