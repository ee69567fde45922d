"""Describe a new store's schema and rows, as a mapping from each object's name to its definition.

The order of a table's indexes is included, because the planner chooses by it between equally good ones. On SQLite, so is
the order of triggers, which decides when each one fires.
"""

import re
from contextlib import closing
from pathlib import Path

import apsw
import psycopg

Catalogue = dict[str, str]

_SQL_TOKEN = re.compile(r"'(?:[^']|'')*'|--[^\n]*|\w+|\S")

# The daily partitions are left out, because they depend on the date.
_POSTGRES_OBJECTS = """
with relation as (
    select * from pg_class where relnamespace = 'relet'::regnamespace and relname !~ '^(job|finished)_[0-9]{8}')
select 'relation ' || relname,
       concat_ws(E'\n', 'kind ' || relkind::text, 'persistence ' || relpersistence::text,
                 'replica identity ' || relreplident::text, 'row security ' || relrowsecurity, relacl,
                 pg_get_partkeydef(oid), pg_get_expr(relpartbound, oid), pg_get_viewdef(oid),
                 (select 'partition of ' || inhparent::regclass from pg_inherits where inhrelid = r.oid),
                 (select string_agg(o, E'\n' order by o) from unnest(reloptions) o),
                 (select 'toast ' || t.reloptions::text from pg_class t where t.oid = r.reltoastrelid))
from relation r where relkind not in ('i', 'I')
union all
select 'columns of ' || relname,
       string_agg(concat_ws(' ', attname, format_type(atttypid, atttypmod),
                            'collate ' || nullif(attcollation, 0)::regcollation, case when attnotnull then 'not null' end,
                            'default ' || pg_get_expr(adbin, adrelid), 'identity ' || nullif(attidentity::text, ''),
                            'generated ' || nullif(attgenerated::text, ''), 'storage ' || attstorage::text,
                            'compression ' || nullif(attcompression::text, ''),
                            'statistics ' || nullif(attstattarget, -1), attoptions, attacl), E'\n' order by attnum)
from relation r join pg_attribute on attrelid = r.oid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
where attnum > 0 and not attisdropped and relkind in ('r', 'p') group by relname
union all
select format('constraint %s on %s', conname, relname), pg_get_constraintdef(c.oid)
from relation r join pg_constraint c on conrelid = r.oid
union all
select 'index ' || relname, concat(pg_get_indexdef(r.oid), case when indisreplident then ' (replica identity)' end)
from relation r join pg_index on indexrelid = r.oid
union all
select 'order of the indexes on ' || relname, string_agg(indexrelid::regclass::text, E'\n' order by indexrelid)
from relation r join pg_index on indrelid = r.oid group by relname
union all
select format('trigger %s on %s', tgname, relname), concat(pg_get_triggerdef(t.oid), E'\nenabled ', tgenabled)
from relation r join pg_trigger t on tgrelid = r.oid where not tgisinternal
union all
select 'sequence ' || relname, concat(to_jsonb(s) - 'seqrelid', ' at ', pg_sequence_last_value(r.oid))
from relation r join pg_sequence s on seqrelid = r.oid
union all
select 'function ' || oid::regprocedure, concat(pg_get_functiondef(oid), 'grants ' || proacl::text)
from pg_proc where pronamespace = 'relet'::regnamespace
union all
select pg_describe_object(classid, objid, 0), 'exists' from pg_depend
where refclassid = 'pg_namespace'::regclass and refobjid = 'relet'::regnamespace
  and classid not in ('pg_class'::regclass, 'pg_proc'::regclass)
"""
_POSTGRES_TABLES = """
select relname::text from pg_class where relnamespace = 'relet'::regnamespace and relkind in ('r', 'p') and not relispartition
"""
_POSTGRES_COLUMNS = {
    "schema_version": "version, floor",
    "origin": "length(name), marker_id = 'relet.origin_marker'::regtype, to_jsonb(origin) - 'name' - 'marker_id'",
}
_SQLITE_COLUMNS = {"relet_schema_version": "version, floor", "relet_origin": "length(name)"}
"""What to compare in the tables whose rows differ from store to store."""


def postgres_catalogue(url: str) -> Catalogue:
    with psycopg.connect(url) as connection:
        catalogue = dict(connection.execute(_POSTGRES_OBJECTS).fetchall())
        for (table,) in connection.execute(_POSTGRES_TABLES).fetchall():
            rows = connection.execute(f"select {_POSTGRES_COLUMNS.get(table, '*')} from relet.{table}".encode())
            catalogue[f"rows of {table}"] = "\n".join(sorted(map(str, rows)))
    return catalogue


def sqlite_catalogue(path: Path) -> Catalogue:
    """Describe each object by its stored SQL. SQLite adds the columns of `alter table` to that text."""
    catalogue: Catalogue = {}
    with closing(apsw.Connection(str(path))) as connection:
        objects = "select type, name, tbl_name, sql from sqlite_schema where sql is not null order by rowid"
        for kind, name, table, sql in connection.execute(objects).fetchall():
            catalogue[f"{kind} {name}"] = _without_layout(str(sql))
            if kind == "table":
                rows = connection.execute(f"select {_SQLITE_COLUMNS.get(str(name), '*')} from {name}")
                catalogue[f"rows of {name}"] = "\n".join(sorted(map(str, rows)))
            else:
                order = f"{kind} order on {table}"
                catalogue[order] = catalogue.get(order, "") + f"{name}\n"
    return catalogue


def _without_layout(sql: str) -> str:
    """Remove comments, and start a new line after each comma and nowhere else."""
    tokens = (token for token in _SQL_TOKEN.findall(sql) if not token.startswith("--"))
    return " ".join(",\n" if token == "," else token for token in tokens)
