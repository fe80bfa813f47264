import dtask

app = dtask.App()  # Celery("tasks", broker=…, backend=…)


@app.task(retries=5, retry_delay="100ms")  # bind=True, autoretry_for=(Exception,), retry_backoff=True
def charge(cents: int) -> int:
    context = dtask.Context.current()
    if context.attempt == 1:  # self.request.retries == 0
        raise ConnectionError("the bank is not responding")
    return cents


@app.task()
def total() -> int:
    context = dtask.Context.current()
    return sum(charged.value for charged in context.upstreams.values())


if __name__ == "__main__":
    # charge.delay(500).get()
    print(charge.submit(500).result())

    # charge.apply_async([900], task_id="order-17", countdown=3600), then revoke
    later = charge.options(id="order-17", delay="1h").submit(900)
    print(app.client.cancel(later.id).status)

    # chord(charge.s(cents) for cents in …)(total.s()).get()
    charges = [dtask.step(f"charge-{cents}", charge.call(cents)) for cents in (100, 200, 300)]
    last = dtask.step("total", total.call(), after=[step.name for step in charges])
    print(dtask.steps(*charges, last).submit().result())

    # beat_schedule, without a beat process of which exactly one must run
    if first := charge.schedule("subscription", {"cents": 999}, cron="0 6 1 * *").next_run_at:
        print(first.day)
