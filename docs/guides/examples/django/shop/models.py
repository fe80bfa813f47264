from django.db import models


class Order(models.Model):  # type: ignore[misc]
    address = models.EmailField()
    confirmed = models.BooleanField(default=False)
