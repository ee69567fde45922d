lock table relet.attempt, relet.dead in share mode;

-- Find the dead letters that are new since the causes of failures were last tracked.
create index dead_failed on relet.dead (failed_at) where resolved = 0;

-- Find the attempts that ended while the clock was ahead, in order to correct the due times of their retries.
create index attempt_ended on relet.attempt (ended_at);
