"""Give one key of a limit its own concurrency or rates, and erase what limits store about a customer.

Such values are the key's "plan". Plans have a table of their own, because the row of an idle key is deleted. A change
locks the limit's rule, so it waits for the admissions in progress, and every later one sees it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from relet.rules.limits.limits import GateKey, LimitTally, QueueRule, carried_over, encode_rates, with_plan
from relet.store.db.contention import retry_transient
from relet.store.db.db_connection import Tx, now_in, run_script
from relet.store.limits.keyed_limits import KeyedLimitMethods, read_plans
from relet.store.limits.queue_limits import rule_of
from relet.store.limits.timed_pauses import key_target
from relet.store.port.values import ErasedLimitKeys


class PlanMethods(KeyedLimitMethods):
    """The store methods that change the plans of keys, and that know which limits count per customer."""

    def set_plan(self, name: str, key: str, plan: QueueRule, keep: Collection[str] = ()) -> bool:
        """Give one key of a limit its own values. The limit's value applies wherever `plan` has none.

        `keep` names the fields of the stored plan to leave unchanged. Waiting jobs that now have room become ready.
        Returns False if nothing has changed, or if there is no such limit.
        """
        changed = self._set_plan(name, key, plan, keep)
        self._admit_waiting_jobs()
        return changed

    @retry_transient
    def _set_plan(self, name: str, key: str, plan: QueueRule, keep: Collection[str]) -> bool:
        with self._db.write() as tx:
            locked = tx.all("limit_lock", rule=name)
            before = run_script(tx, read_plans([(name, key)])).get((name, key), QueueRule())
            plan = plan._replace(**{field: getattr(before, field) for field in keep})
            if not locked or plan == before:
                return False
            if plan.active:
                rates = encode_rates(plan.rates) if plan.rates else None
                tx.run("plan_put", limit_name=name, key=key, concurrency=plan.concurrency, rates=rates)
                tx.run("plan_enable", rule=name)
            else:
                tx.run("plan_delete", limit_name=name, key=key)
            tx.run("plan_wake", limit_name=name, key=key)
            rule = rule_of(locked[0])
            _carry_usage_over(tx, (name, key), with_plan(rule, before), with_plan(rule, plan))
            return True

    def declare_customer_limits(self, per_customer: Mapping[str, bool]) -> None:
        """Store for each of these declared limits whether its keys are customers."""
        stored = {name for (name,) in self._read_rows("customer_limits")} if per_customer else set[str]()
        for name, is_per_customer in per_customer.items():
            if is_per_customer != (name in stored):
                self._write_one("customer_limit_mark", rule=name, n=int(is_per_customer))

    def erase_limit_keys(self, customer: str) -> ErasedLimitKeys:
        """Delete a customer's plan, pause and rate counters from each limit that counts per customer.

        A key at which jobs still wait or run is left whole. So is an equal key of any other limit, where it may stand
        for something else.
        """
        plans = 0
        in_use: list[str] = []
        other_limits: list[str] = []
        for name, per_customer in self._read_rows("limits_with_key", key=customer):
            if not per_customer:
                other_limits.append(name)
            elif (deleted := self._erase_key(name, customer)) is None:
                in_use.append(name)
            else:
                plans += deleted
        return ErasedLimitKeys(plans, tuple(in_use), tuple(other_limits))

    @retry_transient
    def _erase_key(self, name: str, key: str) -> int | None:
        """Delete all rows of a key, and return the number of plans among them. Return None if jobs use the key."""
        with self._db.write() as tx:
            tx.all("limit_lock", rule=name)
            ((*_, admitted, waiting),) = tx.all("insight_gate", limit_name=name, key=key, cap=1)
            if admitted or waiting:
                return None
            tx.run("gate_delete", limit_name=name, key=key)
            tx.run("gate_delete", **key_target(name, key)._asdict())
            tx.run("erase_tallies", limit_name=name, key=key)
            return tx.run("plan_delete", limit_name=name, key=key)


def _carry_usage_over(tx: Tx, gate: GateKey, before: QueueRule, after: QueueRule) -> None:
    """Fill the counters of each window that a key's rates did not have before, so that its recent usage still counts."""
    key = {"limit_name": gate[0], "key": gate[1]}
    tx.all("gate_lock_pause", **key)  # Keep maintenance from deleting the key meanwhile.
    tallies = [LimitTally(*row[2:]) for row in tx.each("gate_tallies", [key])]
    now = now_in(tx)
    for rate in after.rates:
        if all(old.window_us != rate.window_us for old in before.rates):
            tx.run("plan_clear_tallies", **key, window_us=rate.window_us)
            if carried := carried_over(tallies, before.rates, rate, now):
                tx.each("tally_increment", [key | tally._asdict() for tally in carried])
