"""Test which jobs the pause of a customer applies to."""

from relet.rules.limits.customer import CustomerHold, hold_name


def test_pause_of_a_customer_does_not_block_the_jobs_of_other_customers() -> None:
    hold = CustomerHold(hold_name("args.shop", "acme"), "args.shop", "acme", "", "unpaid", "ann", 0, None, 0)
    assert hold.blocks_job('{"shop": "acme"}', None)
    assert not hold.blocks_job('{"shop": "acme-eu"}', None)
    assert not hold.blocks_job('{"note": "acme"}', None)
