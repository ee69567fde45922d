-- Records which versions of each task's argument classes the workers have had. Older workers do not read any of this.

lock table relet.session in access exclusive mode;

-- `fingerprints` is a JSON object by task name. `loaded_at` is the start of the process's first session, because a worker
-- that has lost its lease opens a new session with the same code.
alter table relet.session add column fingerprints text;
alter table relet.session add column loaded_at bigint;

-- A row is never deleted, because a delayed job may carry its fingerprint for years.
create table relet.task_fingerprint (
    task text collate "C" not null,
    fingerprint text collate "C" not null,
    first_seen_at bigint not null,
    primary key (task, fingerprint)
);

-- Every worker writes the new table, so the roles that have privileges on sessions get the same ones here.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.session'::regclass
    loop
        execute format('grant %s on table relet.task_fingerprint to %s', granted.privilege_type, granted.role);
    end loop;
end $$;
