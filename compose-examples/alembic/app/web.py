"""A guest book: POST adds a name, and GET lists the names."""

from flask import Flask, request
from sqlalchemy import text

from database import engine

RELEASE = 1

app = Flask(__name__)


@app.get("/")
def list_guests() -> dict[str, object]:
    with engine.connect() as connection:
        schema = connection.scalar(text("select version_num from alembic_version"))
        guests = connection.scalars(text("select name from guests order by id")).all()
    return {"release": RELEASE, "schema": schema, "guests": guests}


@app.post("/")
def add_guest() -> tuple[str, int]:
    with engine.begin() as connection:
        connection.execute(text("insert into guests (name) values (:name)"), {"name": request.form["name"]})
    return "", 201
