-- Adds what adapters for other task libraries need. Older workers do not read any of this.

lock table relet.job in share mode;

-- Finds a job by the id that another task library has given it.
create index job_external on relet.job ((options::json ->> 'external_id'))
    where strpos(options, '"external_id"') > 0;

-- The jobs with the option `reports_end` that were cancelled or have died, until an adapter has told its library.
create table relet.end_notice (
    job_id uuid not null primary key,
    task text collate "C" not null,
    due_at bigint not null              -- No worker may take the notice before this time.
);
create index end_notice_due on relet.end_notice (task, due_at);

-- The values and locks of adapters, such as the results of another library's tasks.
create table relet.adapter_value (
    key text collate "C" not null,
    field text collate "C" not null,
    value text not null,                -- It may be encrypted.
    owner text,                         -- Set if the row is a lock.
    expires_at bigint not null,
    primary key (key, field)
);
create index adapter_value_expiry on relet.adapter_value (expires_at);

-- The roles that have privileges on jobs get the same ones on the new tables.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.job'::regclass
    loop
        execute format('grant %s on table relet.end_notice, relet.adapter_value to %s', granted.privilege_type, granted.role);
    end loop;
end $$;
