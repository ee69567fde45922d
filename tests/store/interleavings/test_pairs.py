"""Check that the race tests cover every pair of operations."""

from itertools import product

import pytest

from tests.store.interleavings.pairs import WAYS, partners

OPERATIONS = ("a", "b", "c", "d", "e")


def played(way: int) -> set[tuple[str, str]]:
    return {(mine, theirs) for mine in OPERATIONS for theirs in partners(mine, OPERATIONS, way)}


@pytest.mark.parametrize("way", WAYS)
def test_reduced_set_of_race_tests_still_covers_every_pair_of_operations(way: int):
    assert set(map(frozenset, played(way))) == set(map(frozenset, product(OPERATIONS, OPERATIONS)))


def test_full_set_of_race_tests_covers_every_pair_of_operations_in_both_orders():
    assert played(0) | played(1) == set(product(OPERATIONS, OPERATIONS))
