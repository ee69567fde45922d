-- Lets migration services copy the store, and shows what a move has damaged: sequences that are behind, and results that
-- the store keeps refusing. Older workers do not read the new columns.

lock table relet.session, relet.ready in access exclusive mode;

alter table relet.session add column refused integer;
alter table relet.session add column refused_at bigint;

-- Migration services copy only the inserts of a table that has no primary key, so an administrator may have added one.
-- This neither builds an index nor reads the table.
do $$
begin
    if not exists (select 1 from pg_index i where i.indrelid = 'relet.ready'::regclass and i.indisprimary) then
        alter table relet.ready add constraint ready_job primary key using index ready_job, replica identity default;
    end if;
end $$;

-- Returns this database's lasting logical slots whose plug-in needs no publication, such as those of pglogical and AWS
-- DMS. PostgreSQL does not know which tables their readers copy.
create function relet.slots_without_publication() returns setof text language plpgsql stable
    set search_path = pg_catalog, pg_temp as $$
begin
    return query select s.slot_name::text from pg_replication_slots s
                 where s.database = current_database() and s.plugin <> 'pgoutput' and not s.temporary order by 1;
exception when insufficient_privilege then
    return;
end $$;

-- Returns whether the partitioned tables may be replicated from this database, or to it. Logical replication does not
-- copy DDL. A subscriber stops at a row for a partition that it lacks, and at a row that `retire` moves out of a
-- partition that it still has.
create or replace function relet.is_replicated() returns boolean language sql stable set search_path = pg_catalog, pg_temp as $$
    select exists (
        select 1 from pg_class c join pg_namespace n on n.oid = c.relnamespace
        where c.oid = any(array['relet.job', 'relet.job_other', 'relet.finished', 'relet.finished_other']::regclass[])
          and ((n.nspname, c.relname) in (select p.schemaname, p.tablename from pg_publication_tables p)
               or c.oid in (select s.srrelid from pg_subscription_rel s)))
        or exists (select 1 from relet.slots_without_publication())
$$;

-- Returns the sequences that are behind the stored rows, as after logical replication. Each comes with the value that it
-- needs, and the time of the last row that is ahead of it. With `sample`, each scan stops after that many rows, so
-- `needed` may be too low. A sequence is skipped if the caller may not read it or its tables.
create function relet.sequences_behind(sample bigint default null) returns table (name text, needed bigint, written_at bigint)
language plpgsql set jit = off as $$
declare
    numbers text;
begin
    for name, numbers in values
        -- The newest rows show a small gap. The others still show a large one after more rows have been written.
        ('relet.event_seq', '
            (select greatest(number, position), said_at from relet.event order by id desc limit $1)
            union all (select greatest(number, position), said_at from relet.event order by id limit $1)
            union all (select event_mark, created_at from relet.job order by id desc limit $1)
            union all (select round_mark, round_at from relet.flow order by job_id desc limit $1)
            union all (select event_position, started_at from relet.step where round = 0 order by name limit $1)
            union all (select greatest(s.event_position, (select j.event_mark from relet.job j where j.id = s.job_id)), s.started_at
                       from relet.step s where s.kind = ''wait'' and s.state = ''open'' order by s.name limit $1)'),
        -- The positions of a statement's jobs begin after the number that it has drawn.
        ('relet.order_seq', '
            (select order_place - 1, since from relet.waiting order by job_id desc limit $1)
            union all (select order_place - 1, since from relet.waiting where order_key is not null
                       order by order_key desc, order_place desc limit $1)'),
        -- The positions of a fair share do not come from the sequence.
        ('relet.ready_seq', '
            select seq, ready_at
            from ((select seq, ready_at, tenant from relet.ready order by job_id desc limit $1)
                  union all (select seq, ready_at, tenant from relet.ready order by job_id limit $1)) r
            where tenant is null'),
        ('relet.inbox_id_seq', 'select max(id), null::bigint from relet.inbox'),
        ('relet.outbox_id_seq', 'select max(id), null::bigint from relet.outbox'),
        ('relet.ran_id_seq', 'select max(id), null::bigint from relet.ran'),
        ('relet.uncounted_id_seq', 'select max(id), null::bigint from relet.uncounted')
    loop
        begin
            -- The sequence is read after the statement's snapshot was taken, so a concurrent insert is never ahead of it.
            return query execute format('
                select $2, max(r.number), max(r.at) from (%s) r (number, at)
                where r.number >= (select s.last_value + s.is_called::integer * p.seqincrement
                                   from %s s, pg_catalog.pg_sequence p where p.seqrelid = $2::regclass)
                having count(*) > 0', numbers, name) using sample, name;
        exception when insufficient_privilege or undefined_table then
            null;
        end;
    end loop;
end $$;

-- These functions run with their caller's privileges. A database's default privileges may not include this grant.
grant execute on function relet.slots_without_publication, relet.sequences_behind to public;
