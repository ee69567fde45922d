-- Adds what adapters for other task libraries need. Older workers do not read any of this.

-- Finds a job by the id that another task library has given it.
create index relet.job_external on relet.job (json_extract(options, '$.external_id'))
    where instr(options, '"external_id"') > 0;

-- The jobs with the option `reports_end` that were cancelled or have died, until an adapter has told its library.
create table relet.end_notice (
    job_id blob not null primary key,
    task text not null,
    due_at integer not null              -- No worker may take the notice before this time.
) without rowid, strict;
create index relet.end_notice_due on relet.end_notice (task, due_at);

-- The values and locks of adapters, such as the results of another library's tasks.
create table relet.adapter_value (
    key text not null,
    field text not null,
    value text not null,                -- It may be encrypted.
    owner text,                         -- Set if the row is a lock.
    expires_at integer not null,
    primary key (key, field)
) strict;
create index relet.adapter_value_expiry on relet.adapter_value (expires_at);
