-- Muted failure causes, whose dead letters are resolved automatically.

create table relet.muted (
    cause text collate "C" not null primary key, task text not null, line text not null,
    muted_at bigint not null, muted_by text not null, notes text not null,
    jobs bigint not null default 0, last_at bigint
);
