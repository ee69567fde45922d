-- Adds HTTP access: tokens, sign-ins, the audit log, and idempotent requests.

-- Only the hash of a token is stored. `scopes` is a JSON array of patterns for the operations that it may use. A token
-- of the kind `link` signs in one browser and is then used up.
create table relet.token (
    id text not null primary key,
    name text not null, kind text not null, hash text not null unique,
    role text not null, scopes text not null check (json_type(scopes) = 'array'),
    created_by text not null, created_at integer not null, expires_at integer,
    revoked_by text, revoked_at integer, used_at integer, spent_at integer
) without rowid, strict;

-- A browser's sign-in, found by the hash of its cookie. If it was created with a token, it ends with that token.
create table relet.visit (
    hash text not null primary key,
    token_id text not null,
    csrf text not null,
    created_at integer not null, expires_at integer not null
) without rowid, strict;
create index relet.visit_expires on relet.visit (expires_at);

-- The audit log. An entry is written before its action, so without `outcome` the result is unknown. `asked`, `was` and
-- `became` are JSON.
create table relet.audit (
    id blob not null primary key,
    at integer not null, who text not null, role text not null, via text not null,
    act text not null, subject text not null, asked text not null, reason text not null,
    done integer, was text, became text, outcome text
) without rowid, strict;
create index relet.audit_subject on relet.audit (subject, id);

-- Requests with an idempotency key. A repeated request gets the response of the first one. `job_id` is the id of the
-- job that the request creates, so the job is created only once even if the response was lost.
create table relet.once (
    scope text not null, key text not null,
    request text not null, job_id blob not null,
    status integer, answer text,
    created_at integer not null,
    primary key (scope, key)
) without rowid, strict;
create index relet.once_created on relet.once (created_at);
