-- Adds the channels that alerts are sent to. Older workers do not read this table.

-- `destination` holds the address and credentials as JSON, and `state` the alerts that are open or unsent. The process
-- that claimed the channel last wrote `token`. No other process may claim it before `next_at`.
create table relet.alert_channel (
    name text collate "C" not null primary key,
    kind text not null, sends_to text not null, destination text not null, severity text not null, dashboard text not null,
    changed_by text not null, changed_at bigint not null,
    token uuid, next_at bigint not null,
    delivered_at bigint, failing_since bigint, error text not null,
    state text not null
);

-- Every worker reads the new table, so the roles that have privileges on webhooks get the same ones here.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.webhook'::regclass
    loop
        execute format('grant %s on table relet.alert_channel to %s', granted.privilege_type, granted.role);
    end loop;
end $$;
