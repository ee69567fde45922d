-- Lets retention find the old resolved dead letters without reading all the others.

create index relet.dead_resolved on relet.dead (resolved_at) where resolved = 1;

-- A job without a tenant can get a fair-share position in a queue that is not shared fairly, for example if the queue
-- lost its last tenant while the job was waiting. The other jobs of that queue take their positions from the counter,
-- which must therefore skip this position too.
drop trigger relet.ready_numbered;
create trigger relet.ready_numbered after insert on relet.ready
when new.tenant is null or new.tenant = '' and not exists (select 1 from relet.queue q where q.name = new.queue and q.fair = 1)
begin
    update relet.counter set n = abs(new.seq) where name = 'ready' and n < abs(new.seq);
end;
