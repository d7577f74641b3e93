"""The database connection that the web service and the migrations share."""

from pathlib import Path

from sqlalchemy import create_engine

engine = create_engine(
    "postgresql+psycopg2://postgres@db/postgres",
    connect_args={"password": Path("/run/secrets/password").read_text().strip()},
    # Replace connections that a restart of the database has closed.
    pool_pre_ping=True,
)
