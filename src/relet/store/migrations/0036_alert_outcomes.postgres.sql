-- Records what alerts need in order to tell whether work moves, and adds silences. Older workers do not read any of this.

lock table relet.session, relet.running, relet.figure, relet.alert_channel in access exclusive mode;

-- A JSON object with the timeout of each of the worker's tasks that has one. It is null for an older worker.
alter table relet.session add column timeouts text;

-- When the run last reported progress.
alter table relet.running add column progress_at bigint;

-- When a run of the task last ended, when one last succeeded, and when the current series of failed runs began.
alter table relet.figure add column ran_at bigint;
alter table relet.figure add column succeeded_at bigint;
alter table relet.figure add column failing_since bigint;

-- While `check_token` equals `token`, the next check is at `check_at`, and `next_at` only keeps older processes away.
alter table relet.alert_channel add column check_at bigint;
alter table relet.alert_channel add column check_token uuid;

-- The problems for which an operator has turned alerts off for a time.
create table relet.silence (
    problem text collate "C" not null primary key,
    until_at bigint not null,
    reason text not null,
    created_by text not null,
    created_at bigint not null
);

-- The dead letters that exist now raise no alerts for their causes.
insert into relet.done_last (what, at)
select 'old dead letters', d.failed_at from relet.dead d where d.resolved = 0 order by d.failed_at desc limit 1;

-- Every worker reads the new table, so the roles that have privileges on alert channels get the same ones here.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.alert_channel'::regclass
    loop
        execute format('grant %s on table relet.silence to %s', granted.privilege_type, granted.role);
    end loop;
end $$;
