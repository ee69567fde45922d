-- On a Mac, releases up to 0.8.0 estimate the boot id, and take a session with any other `boot` for dead. Their estimate
-- changes with each sleep. So `host_boot` holds the real id there, and `boot` holds the id that those releases expect.

-- name: boot_of_earlier_release
-- tags: macro
-- The id that a live worker of an earlier release uses. A lease that ends further ahead was renewed before a reboot.
(select e.boot from relet.session e
 where e.ended_at is null and e.host_boot glob 'boot-*' and e.lease_until - relet.lease_clock() between 0 and 2 * e.lease_us
 order by e.started_at desc limit 1)

-- name: estimated_boot
-- tags: macro
-- The id that an earlier release would use if it started now, as in `clock.estimated_boot_id`.
('boot-' || ((relet.now_us() - relet.lease_clock()) / 60000000))

-- name: macos_boot
-- Return the value of `relet.boot()` on a Mac. `:boot` is the clock's id, which has another form in a cluster or a test.
select case when :boot glob 'macos-*' then coalesce(
    relet.boot_of_earlier_release(),
    (select own.boot from relet.session own where own.ended_at is null and own.host_boot = :boot limit 1),
    relet.estimated_boot()) else :boot end;

-- name: macos_boot_update
-- Give all open sessions of this boot the id that earlier releases expect now.
update relet.session set boot = coalesce(relet.boot_of_earlier_release(), relet.estimated_boot())
where ended_at is null and host_boot = :boot and boot <> coalesce(relet.boot_of_earlier_release(), relet.estimated_boot());
