"""The same table as in `db`."""

from django.db import models


class Hit(models.Model):
    id = models.AutoField(primary_key=True)

    class Meta:
        db_table = "hit"
