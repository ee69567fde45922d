"""Give a customer to a job that a test writes directly to the store."""

from relet.job.job import Options


def options_for_customer(customer):
    """Use the tag, with which the job takes no turns and so keeps its place in the queue."""
    return Options(tags={"tenant": customer})
