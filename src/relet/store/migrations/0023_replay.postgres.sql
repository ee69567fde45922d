-- Adds the order in which an async flow receives its results, and marks the failures that were caused by defects.

lock table relet.step, relet.dead in access exclusive mode;

-- The position of a finished record in that order. It is null if the flow had no concurrent branches.
alter table relet.step add column result_no bigint;

-- 1 if the failure was caused by a defect in the code, such as a NameError. A flow that dies of it is not undone.
alter table relet.step add column defect integer;
alter table relet.dead add column defect integer;
