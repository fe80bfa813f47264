"""A worker imports the `tasks` module of each installed Django app."""

from mysite.worker import app

from shop.models import Order


@app.task
def confirm(order_id: int) -> None:
    Order.objects.filter(pk=order_id).update(confirmed=True)


@app.task
async def count_confirmed() -> int:
    return int(await Order.objects.filter(confirmed=True).acount())


app.declare_schedule("daily-count", count_confirmed.call(), cron="0 6 * * *")
