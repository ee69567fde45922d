-- The inbox lets any SQL client enqueue a job. A worker replaces each row by a job. See docs/how-to/enqueue-by-sql.md.

-- `args` and `options` are not checked here, so that invalid JSON becomes a dead letter. Their type is `any`, because
-- some drivers send JSON as a blob.
-- A worker sets `closed_queue` if the row's queue refuses new jobs. The row then waits until that queue is open.
create table relet.inbox (
    id integer primary key,
    task text not null,
    args any,
    options any,
    created_at integer not null default (cast((julianday('now') - 2440587.5) * 86400000 as integer) * 1000),
    closed_queue text not null default ''
) strict;
create index relet.inbox_groups on relet.inbox (closed_queue, task, id);
