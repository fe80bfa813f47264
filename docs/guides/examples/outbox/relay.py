"""Moves rows of the outbox to DTask. Run one or several, under something that restarts them."""

import os
import time

import dtask
import psycopg

TAKE = """DELETE FROM outbox WHERE id IN (SELECT id FROM outbox LIMIT 100 FOR UPDATE SKIP LOCKED)
          RETURNING id, type, payload::text"""

with psycopg.connect(os.environ["DATABASE_URL"]) as database, dtask.Client() as client:
    while True:
        rows = database.execute(TAKE).fetchall()
        for id, type, payload in rows:
            client.submit(dtask.Call(type, payload.encode()), id=f"outbox-{id}")
        # A crash before this line brings the rows back. They have the same ids then, and are accepted once.
        database.commit()
        if not rows:
            time.sleep(0.2)
