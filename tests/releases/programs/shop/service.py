"""Usage: service.py sell FIRST | raise_prices | store_prices | report. It uses $SHOP_URL.

`sell` takes the orders FIRST, FIRST + 1... until its input ends, and prints how many.
`report` fails unless each order is as it was placed, and prints all rows that the shop shows.
"""

import json
import os
import select
import sys
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import count
from uuid import NAMESPACE_URL, uuid5
from zoneinfo import ZoneInfo

import sqlalchemy as sa
from models import Customer, Order, Product
from sqlalchemy.orm import sessionmaker

from sqlalchemy_dqlite import insert, run_transaction

ZONE = ZoneInfo("Europe/Berlin")
engine = sa.create_engine(os.environ["SHOP_URL"])
sessions = sessionmaker(engine)


def placed(number):
    """The values of an order. Its time is at noon, in any season."""
    net = Decimal(10 + number % 977) / 10
    at = datetime(2026, 1, 1, 12, 0, 0, number % 1000, ZONE) + timedelta(days=number * 37 % 365)
    token = str(uuid5(NAMESPACE_URL, str(number)))
    return {
        "number": number,
        "token": token.upper() if number % 2 else token,
        "placed": at,
        "pickup": at.replace(hour=17, tzinfo=None),
        "due": date(2027, 1, 1) + timedelta(days=number % 90),
        "net": net,
        "tax": round(net * Decimal("0.19"), 2),
        "details": {"reference": f"R{number}", "gift": number % 3 == 0, "note": "für Émile"},
    }


def sell_one(number, session):
    """Take an order. Each fifth customer cancels the account, and expects its order to go too."""
    values, email = placed(number), f"{number}@example.org"
    customer = Customer(public_id=uuid5(NAMESPACE_URL, email), email=email)
    session.add(order := Order(customer=customer, state="new", **values))
    session.flush()

    paid = sa.update(Order).values(total=Order.net + Order.tax, state="paid")
    is_it = Order.token == values["token"], Order.placed == values["placed"]
    has_reference = Order.details["reference"].as_string() == f"R{number}"
    assert session.scalars(paid.where(*is_it, has_reference).returning(Order.id)).all() == [
        order.id
    ]

    sale = insert(Product).values(name="bag", price=Decimal("0.10"), sold=1)
    session.execute(sale.on_conflict_do_update(["name"], set_={"sold": Product.sold + 1}))
    if number % 5 == 0:
        session.execute(sa.delete(Customer).where(Customer.email == f"{number - 1}@example.org"))


def sell(first):
    for sold, number in enumerate(count(int(first))):
        if select.select([sys.stdin], [], [], 0.1)[0]:
            print(sold)
            return
        run_transaction(sessions, partial(sell_one, number))


def raise_prices():
    with sessions.begin() as session:
        tea = sa.update(Product).where(Product.name != "bag")
        session.execute(tea.values(price=Product.price * Decimal("1.15")))


def store_prices():
    with sessions.begin() as session:
        for key, price in session.execute(sa.select(Product.id, Product.price)).all():
            session.execute(sa.update(Product).filter_by(id=key).values(price=price))


def report():
    with sessions(bind=engine.execution_options(dqlite_read_only=True)) as session:
        orders = session.scalars(sa.select(Order).join(Customer).order_by(Order.number)).all()
        for order in orders:
            wanted = placed(order.number)
            found = {name: getattr(order, name) for name in wanted}
            found["placed"] = order.placed.replace(tzinfo=order.placed.tzinfo or ZONE)
            assert found == {**wanted, "token": wanted["token"].lower()}, (found, wanted)
            assert (order.state, order.total) == ("paid", order.net + order.tax)
            assert order.customer.email == f"{order.number}@example.org"
            assert order.customer.public_id == uuid5(NAMESPACE_URL, order.customer.email)

        products = session.scalars(sa.select(Product)).all()
        shown = {
            "orders": [(each.number, each.id, str(each.customer.joined)) for each in orders],
            "prices": {each.name: str(each.price) for each in products},
            "bags": sum(each.sold for each in products),
        }
    print(json.dumps(shown))


globals()[sys.argv[1]](*sys.argv[2:])
