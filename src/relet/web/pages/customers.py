"""The page that groups jobs by customer or by any argument, with buttons to pause, throttle or cancel a group."""

from __future__ import annotations

from msgspec.structs import asdict

from relet.operations.customers import MAX_COUNTED, CustomerList
from relet.rules.limits.customer import ARGS, CUSTOMER, TENANT, checked_field
from relet.store.port.page import MAX_PAGE_SIZE
from relet.web.pages.page import Page, PageData, PageRequest, range_of

PAGE_SIZE = 50


def _field(request: PageRequest) -> str:
    """Return the field by which the page groups jobs: the customer, the tenant or a job argument.

    In the URL, an argument may be named without its `args.` prefix. The result always has the prefix.
    """
    field = request.query.get("field", "").strip() or CUSTOMER
    return field if field in (CUSTOMER, TENANT) or field.startswith(ARGS) else ARGS + field


def list_customers(request: PageRequest, limit: int) -> CustomerList:
    """Return the customers for the selected field and time range."""
    return request.read("customers.list", field=_field(request), since=range_of(request, "24h").name, limit=limit)


def load_page(request: PageRequest) -> PageData:
    """Return the options of the customers page: the field to group jobs by, its alternatives, and the time range."""
    argument_fields = {
        ARGS + name for task in request.call.app.tasks.values() for name in task._codec.signature.parameters
    }
    return {
        "field": checked_field(_field(request)),
        "choices": [CUSTOMER, *sorted(argument_fields)],
        "period": range_of(request, "24h").name,
    }


def _load_customers(request: PageRequest) -> PageData:
    # Load more than one page of customers when sorting, because the template sorts first and then cuts the list.
    limit = MAX_PAGE_SIZE if request.param("sort") else PAGE_SIZE
    return {**asdict(list_customers(request, limit)), "page_size": PAGE_SIZE, "scan_limit": MAX_COUNTED}


PAGES = (
    Page("customers", "/customers", "Customers", "customers.list", load_page, {"list": _load_customers}, "u", "Work"),
)
