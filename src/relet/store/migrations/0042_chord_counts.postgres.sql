-- Lets the members of a Celery chord be counted without reading them all. Older workers write them as before.

alter table relet.adapter_value add column counted bigint;
create index adapter_value_uncounted on relet.adapter_value ((key || ''))
where counted is null and field <> '' and substr(key, 1, 13) = 'celery-chord-';
