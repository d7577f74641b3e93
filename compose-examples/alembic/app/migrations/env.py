"""Runs the pending migrations in one transaction, so that a failure changes nothing."""

import logging

from alembic import context

from database import engine

logging.basicConfig(level=logging.INFO, format="%(message)s")

with engine.connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
