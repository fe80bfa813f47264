// An application's test under Jest, which has its own built-in classes and can replace all timers and clocks.
afterEach(() => jest.useRealTimers().resetModules());

test.each(['after', 'before'])('fake timers that are installed %s the import', async (when) => {
  if (when === 'before') jest.useFakeTimers({ now: 0 });
  const { Client, Worker, task } = require('dtask');
  if (when === 'after') jest.useFakeTimers({ now: 0 });
  const host = task('host', (url) => (jest.advanceTimersByTime(3_600_000), new URL(url).host), {
    noRetryOn: [TypeError],
    timeout: '1m',
  });
  const worker = new Worker({ tasks: [host], notify: () => {} });
  const running = worker.run();
  expect(await (await host.submit('https://example.com')).result()).toBe('example.com');
  const failed = await new Client().wait((await host.submit('nonsense')).id);
  expect(failed).toMatchObject({ attempts: 1, reason: 'Invalid URL' });
  await worker.stop();
  await running;
  expect(jest.getTimerCount()).toBe(0);
});
