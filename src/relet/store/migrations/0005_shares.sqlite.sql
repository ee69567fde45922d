-- Adds fair sharing: the tenants of one queue take turns, by weight.

-- The tenant whose share determined this job's position. It is null for a job in order of arrival or at the head of the
-- queue.
alter table relet.ready add column tenant text;
create index relet.ready_tenant on relet.ready (queue, rank, tenant, seq) where tenant is not null;

-- Whether this queue's positions are assigned by fair sharing.
alter table relet.queue add column fair integer not null default 0;

-- A tenant's progress in one lane (queue and priority): the position after its last job, that job's id, and the
-- position that the lane was serving at that time. `salt` is a small offset added to the tenant's positions, so that
-- tenants rarely collide.
create table relet.share (
    queue text not null, rank integer not null, tenant text not null,
    salt integer not null, place integer not null, served integer not null, last_id blob not null, moved_at integer not null,
    primary key (queue, rank, tenant)
) without rowid, strict;
create index relet.share_place on relet.share (queue, rank, place);
create index relet.share_served on relet.share (queue, rank, served);
create trigger relet.share_begins after insert on relet.share when new.tenant <> ''
begin
    insert into relet.queue (name, fair) values (new.queue, 1) on conflict (name) do update set fair = 1 where fair = 0;
end;

-- The weights of the tenants whose weight is not 1.
create table relet.weight (
    queue text not null, tenant text not null,
    weight integer not null, origin text not null, changed_by text not null, changed_at integer not null,
    primary key (queue, tenant)
) without rowid, strict;

-- The counter numbers only the positions that are in order of arrival.
drop trigger relet.ready_numbered;
create trigger relet.ready_numbered after insert on relet.ready when new.tenant is null
begin
    update relet.counter set n = abs(new.seq) where name = 'ready' and n < abs(new.seq);
end;
