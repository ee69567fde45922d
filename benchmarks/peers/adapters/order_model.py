"""The typed argument of the benchmark of real work: an order of 20 lines."""

from pydantic import BaseModel


class Line(BaseModel):
    sku: str
    quantity: int = 1
    note: str = ""


class Order(BaseModel):
    id: int
    lines: list[Line]


ORDER = Order(id=1, lines=[Line(sku=f"sku-{n}") for n in range(20)])
