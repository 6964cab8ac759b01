"""The models of a shop that was written for 0.7.0. $CHECKLIST: by its checklist for production."""

import os
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

OPTIONS = {"sqlite_autoincrement": True} if "CHECKLIST" in os.environ else {}
MONEY = sa.Numeric(10, 2)


class Base(DeclarativeBase):
    __table_args__ = OPTIONS


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    public_id: Mapped[UUID] = mapped_column(unique=True)
    email: Mapped[str]
    joined: Mapped[datetime] = mapped_column(server_default=sa.func.now())
    settings: Mapped[dict] = mapped_column(sa.JSON, default=dict)


class Order(Base):
    __tablename__ = "orders"
    __table_args__ = (sa.CheckConstraint("total = net + tax", name="adds_up"), OPTIONS)
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(
        sa.ForeignKey("customers.id", ondelete="CASCADE"), index=True
    )
    customer: Mapped[Customer] = relationship()
    number: Mapped[int]  # not unique, so an order that is stored twice shows
    token: Mapped[str] = mapped_column(sa.Uuid(as_uuid=False), index=True)
    state: Mapped[str] = mapped_column(sa.Enum("new", "paid", "delivered", name="state"))
    placed: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True), index=True)
    pickup: Mapped[datetime]
    due: Mapped[date]
    net: Mapped[Decimal] = mapped_column(MONEY)
    tax: Mapped[Decimal] = mapped_column(MONEY)
    total: Mapped[Decimal | None] = mapped_column(MONEY)
    details: Mapped[dict] = mapped_column(sa.JSON)


class Product(Base):
    __tablename__ = "products"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
    price: Mapped[Decimal] = mapped_column(MONEY)
    sold: Mapped[int] = mapped_column(server_default="0")


sa.Index("one_email", sa.func.lower(Customer.email), unique=True)
sa.Index("by_reference", Order.details["reference"].as_string())
