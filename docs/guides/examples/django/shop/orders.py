from django.db import transaction

from dtask.django import submit_on_commit
from shop.models import Order
from shop.tasks import confirm


def place_order(address: str, paid: bool) -> str:
    """Creates an order, and returns the id of the task that confirms it."""
    with transaction.atomic():
        order = Order.objects.create(address=address)
        # The worker cannot see the order before the commit, so the submit waits for it.
        task_id = submit_on_commit(confirm.call(order.pk))
        if not paid:
            raise ValueError("payment declined")
    return task_id
