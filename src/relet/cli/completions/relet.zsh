#compdef relet
# Completes relet's commands and flags in zsh. For good: relet completion zsh > ~/.zfunc/_relet, with ~/.zfunc in fpath before compinit.

_shtab_relet_commands() {
  local _commands=(
    audit:'The audit log: who did what, and why.'
    backup:'Copy the store into a folder, beside running workers.'
    batches:'List batches, and show how far one is.'
    breakers:'List circuit breakers, and open, close and reset them.'
    budgets:'List, set, lift and forget what may be spent in a day.'
    bulk:'Change all jobs that match, with a preview, progress and an undo.'
    cluster:'Keep the store on three machines, and see how they are.'
    completion:'Print the completion script of a shell.'
    costs:'What jobs have consumed, by task, model, tenant and day.'
    customers:'Jobs and costs by customer; pause, throttle and resume one.'
    dead:'List, show, retry, resolve and remove dead letters.'
    demo:'Kill a worker while it works, and prove that nothing was lost.'
    doctor:'Check the store, the host and the jobs, and say what to do.'
    enqueue:'Enqueue one job.'
    flows:'List and watch durable flows, emit their events, check them before a deploy.'
    health:'Which queues and workers are healthy, and why not; exit status 6 if not all are.'
    import:'Translate the schedules of a Celery app.'
    init:'Write a starter app and relet.toml here; overwrites nothing.'
    jobs:'List, show, explain, cancel, retry and remove jobs.'
    keys:'Make an encryption key, see which are in use, and rotate them.'
    leases:'List running jobs, with their leases.'
    limits:'List, set, pause and resume limits that jobs share by name and key.'
    lines:'List lines of jobs with one order key; retry, skip or release their head.'
    mcp:'Serve tools to an AI assistant, by the Model Context Protocol.'
    migrate:'Bring the store'"'"'s schema to this version.'
    queues:'List, pause, resume, drain and purge queues.'
    recover:'Give back the jobs of workers whose lease has lapsed.'
    routines:'List routines, and trigger, enable, disable, pause, resume and backfill them.'
    run:'Run a task now, in this process; or work off what is ready, once.'
    scale-hint:'How many workers are needed, for whoever starts them.'
    schedules:'Add, change, list and delete schedules at run time, and steer them.'
    status:'Jobs, queues, workers, and what needs attention.'
    tasks:'Runs, failures, wait time and duration of each task, the slowest first.'
    tokens:'List, make and revoke tokens of the HTTP API.'
    top:'Watch it live.'
    up:'Run workers and the web server, and restart what ends.'
    uptime:'For how much of the time each queue had a worker that could work, and the error budget.'
    version:'Print the version.'
    views:'List, save and delete the saved views of the dashboard.'
    web:'Serve the HTTP API and the dashboard.'
    webhooks:'Add, test, rotate and disable webhooks, and redeliver their messages.'
    why:'Why a routine, a schedule or a job does not run, or when it will.'
    worker:'Run jobs.'
    workers:'List, drain and stop workers.'
  )
  _describe 'relet commands' _commands
}

_shtab_relet_batches_commands() {
  local _commands=(
    list:'List batches with their counts, newest first.'
    ls:'List batches with their counts, newest first.'
    show:'How far a batch is, what comes after it, and its jobs.'
  )
  _describe 'relet batches commands' _commands
}

_shtab_relet_breakers_commands() {
  local _commands=(
    close:'Let everything pass again.'
    list:'List circuit breakers, with their states.'
    ls:'List circuit breakers, with their states.'
    open:'Pause their calls until they are closed.'
    reset:'Close them, and forget how often they have opened.'
    show:'One breaker.'
  )
  _describe 'relet breakers commands' _commands
}

_shtab_relet_budgets_commands() {
  local _commands=(
    forget:'End a budget, until a worker starts whose code declares it.'
    lift:'Open what a budget has closed, until its window ends.'
    list:'List budgets, and what is spent of them.'
    ls:'List budgets, and what is spent of them.'
    set:'Change a budget, or make one; what is not given stays as it is.'
    show:'One budget, with its tenants.'
  )
  _describe 'relet budgets commands' _commands
}

_shtab_relet_bulk_commands() {
  local _commands=(
    list:'List bulk actions, newest first.'
    ls:'List bulk actions, newest first.'
    show:'The progress of one, and why jobs were left as they were.'
    start:'Change all jobs that match; if it is interrupted, workers go on with it.'
    stop:'Stop one; what it has changed stays so.'
    undo:'Undo one; cancelled jobs come back as copies.'
  )
  _describe 'relet bulk commands' _commands
}

_shtab_relet_cluster_commands() {
  local _commands=(
    compare:'Check that all three copies are equal; exit status 6 if not.'
    demo:'Run three nodes here, kill the leader, and prove that nothing was lost.'
    health:'Which nodes answer and which leads; exit status 1 if none can write.'
    init:'Begin a cluster of three machines, on one of them; or restore one.'
    node:'Run this machine'"'"'s node: etcd, and its copy of the store.'
    replace:'Let a node join anew that has lost its disk, or moves.'
  )
  _describe 'relet cluster commands' _commands
}

_shtab_relet_customers_commands() {
  local _commands=(
    holds:'The customers that are paused or throttled.'
    list:'Waiting, running and dead jobs and costs of each customer.'
    ls:'Waiting, running and dead jobs and costs of each customer.'
    pause:'Start none of a customer'"'"'s jobs; running ones go on.'
    resume:'End the pause or the throttle.'
    throttle:'Start a customer'"'"'s jobs at a rate.'
  )
  _describe 'relet customers commands' _commands
}

_shtab_relet_dead_commands() {
  local _commands=(
    causes:'Why they are dead: the newest 10,000, grouped by task and error.'
    list:'List dead letters, newest first.'
    ls:'List dead letters, newest first.'
    mute:'Resolve dead letters of a cause, now and whenever they come.'
    muted:'Causes that are muted.'
    note:'Write the note of a cause; it is still there when the cause comes back.'
    resolve:'Mark as resolved, with who and when.'
    retry:'Run them again, with fresh counters.'
    rm:'Remove them and their jobs, for good.'
    show:'One dead letter with its stack.'
    stats:'How many there are in each queue.'
    undo:'Give up a dead flow, and undo its steps.'
    unmute:'Stop resolving new dead letters of a cause.'
  )
  _describe 'relet dead commands' _commands
}

_shtab_relet_flows_commands() {
  local _commands=(
    check:'Whether unfinished flows can continue with this code; exit status 6 if not.'
    emit:'Emit an event to the flows that wait for it.'
    list:'List flows that are under way or dead, with what each waits for.'
    ls:'List flows that are under way or dead, with what each waits for.'
    watch:'Follow the steps of a flow until it has ended.'
  )
  _describe 'relet flows commands' _commands
}

_shtab_relet_import_commands() {
  local _commands=(
    celery:'Print Celery'"'"'s beat_schedule as schedules; changes nothing.'
  )
  _describe 'relet import commands' _commands
}

_shtab_relet_jobs_commands() {
  local _commands=(
    again:'Enqueue jobs anew that have succeeded or were cancelled.'
    cancel:'Cancel jobs that wait, and ask running ones to end.'
    list:'List jobs, newest first.'
    ls:'List jobs, newest first.'
    prioritize:'Let jobs that wait go before others, or behind them.'
    release:'Take jobs that hang from their worker, and let them run again.'
    retry:'Run dead jobs again, with fresh counters.'
    rm:'Remove ended jobs with their history, for good.'
    show:'Everything about one job: facts, history, log lines, usage.'
    snooze:'Let jobs that wait run later, or now.'
    why:'Why a job is not running, or how it ended.'
  )
  _describe 'relet jobs commands' _commands
}

_shtab_relet_keys_commands() {
  local _commands=(
    list:'Count the stored values of each key.'
    ls:'Count the stored values of each key.'
    new:'Print a new key, for RELET_KEYS.'
    rotate:'Encrypt all stored values anew with the first key.'
  )
  _describe 'relet keys commands' _commands
}

_shtab_relet_limits_commands() {
  local _commands=(
    forget:'End limits, until a worker starts whose code declares it.'
    list:'List limits, and what is used of them.'
    ls:'List limits, and what is used of them.'
    pause:'Let no further job in; what has passed goes on.'
    resume:'End a pause.'
    set:'Hold each key to so many jobs at once, and so many starts in a time.'
    show:'One limit, with its keys.'
  )
  _describe 'relet limits commands' _commands
}

_shtab_relet_lines_commands() {
  local _commands=(
    list:'List lines, each with its head.'
    ls:'List lines, each with its head.'
    release:'Go on without the head, which stays as it is.'
    retry:'Run the head again now, in its place.'
    show:'One line, with its jobs in order.'
    skip:'Give up the head: resolve or cancel it.'
  )
  _describe 'relet lines commands' _commands
}

_shtab_relet_migrate_commands() {
  local _commands=(
    apply:'Run the missing steps; the same as no command.'
    plan:'The steps that are missing, with their SQL.'
    status:'The version of the schema, and whether this program may write to it.'
  )
  _describe 'relet migrate commands' _commands
}

_shtab_relet_queues_commands() {
  local _commands=(
    drain:'Refuse new jobs, work off those that are there.'
    limit:'Hold queues to so many jobs at once, and so many starts in a time.'
    list:'List queues with their counts.'
    ls:'List queues with their counts.'
    pause:'No new runs from these queues; what runs goes on.'
    purge:'Cancel all jobs that wait in these queues; running ones go on.'
    resume:'End a pause, and take new jobs again after a drain.'
    share:'Let a tenant start so many jobs of a queue while others start one.'
    shares:'List the tenants of a queue with their weights and ready jobs.'
    unlimit:'End the limits of queues.'
    unshare:'Forget the weight of a tenant: it is 1, or what code declares.'
  )
  _describe 'relet queues commands' _commands
}

_shtab_relet_routines_commands() {
  local _commands=(
    backfill:'Make runs for due times in the past that have none.'
    delete:'Remove routines; their jobs stay.'
    disable:'No runs of these routines, not even triggered ones.'
    enable:'Let disabled routines run again, with no failures counted.'
    history:'The due times of a routine and their results, the newest first.'
    list:'List routines, and how they are doing.'
    ls:'List routines, and how they are doing.'
    pause:'No runs by time; they may still be triggered.'
    resume:'End a pause.'
    show:'One routine, with its last due times.'
    trigger:'Run a routine now.'
  )
  _describe 'relet routines commands' _commands
}

_shtab_relet_schedules_commands() {
  local _commands=(
    backfill:'Make runs for due times in the past that have none.'
    delete:'Remove schedules; their jobs stay.'
    disable:'No runs of these schedules, not even triggered ones.'
    enable:'Let disabled schedules run again, with no failures counted.'
    history:'The due times of a schedule and their results, the newest first.'
    list:'List schedules, and how they are doing.'
    ls:'List schedules, and how they are doing.'
    pause:'No runs by time; they may still be triggered.'
    resume:'End a pause.'
    show:'One schedule, with its last due times.'
    trigger:'Run a schedule now.'
    upsert:'Add a schedule, or change it: all of its rule and call.'
  )
  _describe 'relet schedules commands' _commands
}

_shtab_relet_tokens_commands() {
  local _commands=(
    add:'Make a token, and print it, this once.'
    list:'List tokens.'
    ls:'List tokens.'
    revoke:'End tokens, and the sign-ins that came from them.'
  )
  _describe 'relet tokens commands' _commands
}

_shtab_relet_up_commands() {
  local _commands=(
    delete:'End processes, and forget them until the configuration is read anew.'
    describe:'All that is known of some slots.'
    flush:'Empty the logs.'
    import:'Print programs of PM2'"'"'s ecosystem file or of a Procfile as sections of relet.toml.'
    logs:'What programs have printed, of all slots together by time.'
    reload:'Read the configuration anew, and replace processes one by one, without a gap.'
    restart:'End processes, and start them anew.'
    scale:'Change how many slots a program has.'
    start:'Start what is stopped or errored.'
    status:'How all slots stand.'
    stop:'End processes; without a name, all of them and the supervisor.'
    systemd:'Print the unit with which systemd runs all this.'
  )
  _describe 'relet up commands' _commands
}

_shtab_relet_views_commands() {
  local _commands=(
    list:'List saved views.'
    ls:'List saved views.'
    rm:'Delete a saved view.'
    save:'Save a query under a name, or replace it.'
  )
  _describe 'relet views commands' _commands
}

_shtab_relet_webhooks_commands() {
  local _commands=(
    add:'Add a webhook, or change its address and events.'
    deliveries:'What was sent, or one message with its attempts.'
    disable:'Let it hear of nothing; what was not sent is dropped.'
    enable:'Let it hear of what happens from now on.'
    list:'List webhooks.'
    ls:'List webhooks.'
    redeliver:'Send messages once more, as they are.'
    rm:'Remove it; what was not sent is dropped.'
    rotate:'Sign by another secret, which is shown once.'
    show:'One webhook.'
    test:'Send it a message of the event webhook.test.'
  )
  _describe 'relet webhooks commands' _commands
}

_shtab_relet_workers_commands() {
  local _commands=(
    drain:'Ask workers to finish what they run, and end.'
    list:'List workers with their leases.'
    ls:'List workers with their leases.'
    promote:'Let a worker that stands by have its seat.'
    stop:'Ask workers to give back what they run, and end.'
  )
  _describe 'relet workers commands' _commands
}

_shtab_relet_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--version[print the version]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_defaults_added=0

_shtab_relet_audit_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--who[only actions of this user]:NAME:"
  "--act[only this action, such as \"queues.pause\"]:ACT:"
  "--subject[only what was done to this]:NAME:"
  "--limit[how many (50, at most 1000)]:limit:"
  "--before[only what was done before this\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_audit_defaults_added=0

_shtab_relet_backup_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--keep[remove all copies there but the last so many]:N:"
  "--every[go on, and write another one each time this has passed]:DURATION:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":where to write it\; it is made if need be:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_backup_defaults_added=0

_shtab_relet_batches_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_batches_defaults_added=0

_shtab_relet_batches_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--label[only batches with this label]:label:"
  "--open[only batches that have not ended]"
  "--limit[at most N batches (50)]:N:"
  "--before[only batches older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_batches_list_defaults_added=0

_shtab_relet_batches_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--label[only batches with this label]:label:"
  "--open[only batches that have not ended]"
  "--limit[at most N batches (50)]:N:"
  "--before[only batches older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_batches_ls_defaults_added=0

_shtab_relet_batches_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[list its jobs of which this became (dead)]:state:(open succeeded dead cancelled)"
  "--jobs[at most N of them (50)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":batch id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_batches_show_defaults_added=0

_shtab_relet_breakers_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_defaults_added=0

_shtab_relet_breakers_close_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a breaker:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_close_defaults_added=0

_shtab_relet_breakers_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_list_defaults_added=0

_shtab_relet_breakers_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_ls_defaults_added=0

_shtab_relet_breakers_open_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--for[so long only\; then probes may try]:DURATION:"
  "--reason[said to whoever asks why a job does not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a breaker:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_open_defaults_added=0

_shtab_relet_breakers_reset_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a breaker:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_reset_defaults_added=0

_shtab_relet_breakers_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a breaker\: stripe, task\:shop.charge, queue\:billing:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_breakers_show_defaults_added=0

_shtab_relet_budgets_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_defaults_added=0

_shtab_relet_budgets_forget_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a budget:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_forget_defaults_added=0

_shtab_relet_budgets_lift_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--key[the tenant, where each has an amount of its own]:KEY:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a budget:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_lift_defaults_added=0

_shtab_relet_budgets_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_list_defaults_added=0

_shtab_relet_budgets_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_ls_defaults_added=0

_shtab_relet_budgets_set_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--queue[count only what is of this queue]:NAME:"
  "--task[count only what is of this task]:NAME:"
  "--model[count only what is of this model]:NAME:"
  "--tenant[count only what is of this tenant]:NAME:"
  "--per[each tenant has an amount of its own]:per:(tenant )"
  "*--closes[a queue to close\; by default that of --queue]:QUEUE:"
  "--limit[pause the key of this limit\: the tenant, or the one of all]:NAME:"
  "--warn[warn when so much of it is spent (0.8)]:SHARE:"
  "--on-exceeded[pause queues, or refuse new jobs in them]:on_exceeded:(pause reject)"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a budget:"
  ":\"20 USD\/day\"\: an amount for an hour, day, week or month, in UTC:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_set_defaults_added=0

_shtab_relet_budgets_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--after[the page behind this key]:KEY:"
  "--keys[at most N keys (20)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a budget:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_budgets_show_defaults_added=0

_shtab_relet_bulk_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_defaults_added=0

_shtab_relet_bulk_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[how many (20)]:limit:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_list_defaults_added=0

_shtab_relet_bulk_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[how many (20)]:limit:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_ls_defaults_added=0

_shtab_relet_bulk_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":its id in \`relet bulk ls\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_show_defaults_added=0

_shtab_relet_bulk_start_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--due[for snooze\: \"2h\" from now on, an ISO 8601 time, or now]:WHEN:"
  "--priority[for prioritize\: low, normal, high, critical, or a number]:priority:"
  "--note[why]:note:"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":what to do:(cancel snooze prioritize retry resolve reopen again delete)"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_start_defaults_added=0

_shtab_relet_bulk_stop_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":its id in \`relet bulk ls\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_stop_defaults_added=0

_shtab_relet_bulk_undo_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":its id in \`relet bulk ls\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_bulk_undo_defaults_added=0

_shtab_relet_cluster_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_defaults_added=0

_shtab_relet_cluster_compare_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[cluster\:\/\/\/PATH, if cluster.toml is not in this project]:URL:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_compare_defaults_added=0

_shtab_relet_cluster_demo_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  {-A,--app}"[run your own App\; it must not name a URL in its code]:MODULE:"
  "--stay[run on at the end, to look at the dashboards, until Ctrl-C]"
  "--keep[keep the nodes\' files there (cluster-demo)]:DIR:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::with -A\: task\=NAME, and the arguments of each job:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_demo_defaults_added=0

_shtab_relet_cluster_health_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_health_defaults_added=0

_shtab_relet_cluster_init_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--from[begin with a backup, a SQLite store or a node\'s copy]:FILE:"
  "--file[what to write (cluster.toml beside the settings)]:PATH:"
  "--folder[where nodes keep their data (relet-cluster beside that file)]:PATH:"
  "--yes[even though this replaces a cluster]"
  "--node[which one this is, if addresses do not tell (RELET_NODE)]:node:(1 2 3)"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):three times HOST or HOST\:PORT (8710, and the next two):"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_init_defaults_added=0

_shtab_relet_cluster_node_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "--node[which one this is, if addresses do not tell (RELET_NODE)]:node:(1 2 3)"
  "--url[cluster\:\/\/\/PATH, if cluster.toml is not in this project]:URL:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_node_defaults_added=0

_shtab_relet_cluster_replace_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[cluster\:\/\/\/PATH, if cluster.toml is not in this project]:URL:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":1, 2 or 3:(1 2 3)"
  ":its new address, if that changes:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_cluster_replace_defaults_added=0

_shtab_relet_completion_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":which shell:(bash zsh)"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_completion_defaults_added=0

_shtab_relet_costs_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--by[what sums are of\: task, queue, model, tenant, kind, day, hour\; \"\" for totals (task)]:NAMES:"
  "--since[\"30d\" ago (the default), or an ISO 8601 time]:WHEN:"
  "--until[the same\; by default, now]:WHEN:"
  "--task[only of this task]:NAME:"
  "--queue[only of this queue]:NAME:"
  "--model[only of this model]:NAME:"
  "--tenant[only of this tenant]:NAME:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_costs_defaults_added=0

_shtab_relet_customers_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_defaults_added=0

_shtab_relet_customers_holds_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_holds_defaults_added=0

_shtab_relet_customers_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--since[dead letters and costs since then (24h)]:WHEN:"
  "--limit[how many (50)]:limit:"
  "--field[customer (the default), tenant, or an argument\: args.shop]:field:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_list_defaults_added=0

_shtab_relet_customers_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--since[dead letters and costs since then (24h)]:WHEN:"
  "--limit[how many (50)]:limit:"
  "--field[customer (the default), tenant, or an argument\: args.shop]:field:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_ls_defaults_added=0

_shtab_relet_customers_pause_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--until[resume by itself\: \"2h\" from now on, or an ISO 8601 time]:WHEN:"
  "--reason[why]:reason:"
  "--field[customer (the default), tenant, or an argument\: args.shop]:field:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":as in \`relet customers ls\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_pause_defaults_added=0

_shtab_relet_customers_resume_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--field[customer (the default), tenant, or an argument\: args.shop]:field:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":as in \`relet customers ls\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_resume_defaults_added=0

_shtab_relet_customers_throttle_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--rate[such as \"10\/min\"]:rate:"
  "--until[resume by itself\: \"2h\" from now on, or an ISO 8601 time]:WHEN:"
  "--reason[why]:reason:"
  "--field[customer (the default), tenant, or an argument\: args.shop]:field:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":as in \`relet customers ls\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_customers_throttle_defaults_added=0

_shtab_relet_dead_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_defaults_added=0

_shtab_relet_dead_causes_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only of this task, by its whole name]:task:"
  "--queue[only of this queue]:queue:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_causes_defaults_added=0

_shtab_relet_dead_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only of this task, by its whole name]:task:"
  "--queue[only of this queue]:queue:"
  "--reason[only with this reason\: attempts, permanent, rejected, poison, deadline]:reason:"
  "--error[only with this text in the error, in any case]:TEXT:"
  "--cause[only of this cause, by its name in \`relet dead causes\`]:cause:"
  "--since[failed since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[failed before that]:WHEN:"
  "--resolved[only resolved ones]"
  "--all[open and resolved ones]"
  "--limit[how many (50)]:limit:"
  "--before[only letters of jobs older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_list_defaults_added=0

_shtab_relet_dead_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only of this task, by its whole name]:task:"
  "--queue[only of this queue]:queue:"
  "--reason[only with this reason\: attempts, permanent, rejected, poison, deadline]:reason:"
  "--error[only with this text in the error, in any case]:TEXT:"
  "--cause[only of this cause, by its name in \`relet dead causes\`]:cause:"
  "--since[failed since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[failed before that]:WHEN:"
  "--resolved[only resolved ones]"
  "--all[open and resolved ones]"
  "--limit[how many (50)]:limit:"
  "--before[only letters of jobs older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_ls_defaults_added=0

_shtab_relet_dead_mute_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--notes[why they need no review]:notes:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):its name in \`relet dead causes\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_mute_defaults_added=0

_shtab_relet_dead_muted_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_muted_defaults_added=0

_shtab_relet_dead_note_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":its name in \`relet dead causes\`:"
  ":the text\; \"\" removes it:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_note_defaults_added=0

_shtab_relet_dead_resolve_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only of this task, by its whole name]:task:"
  "--queue[only of this queue]:queue:"
  "--reason[only with this reason\: attempts, permanent, rejected, poison, deadline]:reason:"
  "--error[only with this text in the error, in any case]:TEXT:"
  "--cause[only of this cause, by its name in \`relet dead causes\`]:cause:"
  "--since[failed since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[failed before that]:WHEN:"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--notes[what was done about it]:notes:"
  "--reopen[the other way\: mark as not resolved]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_resolve_defaults_added=0

_shtab_relet_dead_retry_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only of this task, by its whole name]:task:"
  "--queue[only of this queue]:queue:"
  "--reason[only with this reason\: attempts, permanent, rejected, poison, deadline]:reason:"
  "--error[only with this text in the error, in any case]:TEXT:"
  "--cause[only of this cause, by its name in \`relet dead causes\`]:cause:"
  "--since[failed since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[failed before that]:WHEN:"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--args[for one id\: run it with these arguments instead]:JSON:"
  "*--set[with this argument besides its own\; for each of them, and as often as you like]:NAME=VALUE:"
  "*--unset[without this argument of its own]:NAME:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_retry_defaults_added=0

_shtab_relet_dead_rm_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only of this task, by its whole name]:task:"
  "--queue[only of this queue]:queue:"
  "--reason[only with this reason\: attempts, permanent, rejected, poison, deadline]:reason:"
  "--error[only with this text in the error, in any case]:TEXT:"
  "--cause[only of this cause, by its name in \`relet dead causes\`]:cause:"
  "--since[failed since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[failed before that]:WHEN:"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--resolved[with a filter\: only resolved ones]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_rm_defaults_added=0

_shtab_relet_dead_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":job id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_show_defaults_added=0

_shtab_relet_dead_stats_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_stats_defaults_added=0

_shtab_relet_dead_undo_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":job id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_undo_defaults_added=0

_shtab_relet_dead_unmute_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):its name in \`relet dead causes\`:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_dead_unmute_defaults_added=0

_shtab_relet_demo_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[run it on this store, such as an empty PostgreSQL database]:URL:"
  "--chaos[go on killing and pausing workers for so long, such as 60s]:TIME:"
  "--stay[run on at the end, to look at the dashboard, until Ctrl-C]"
  "--keep[keep the store, the ledger and the workers\' logs there]:DIR:"
  "--json[JSON events]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_demo_defaults_added=0

_shtab_relet_doctor_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--checklist[what to look at each day, week or month instead\: daily, weekly, monthly]:LIST:(daily weekly monthly)"
  "--strict[warnings make the exit status 6 too]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_doctor_defaults_added=0

_shtab_relet_enqueue_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--delay[run it after this time, such as \"5m\"]:DURATION:"
  "--at[run it at this time (ISO 8601)]:TIME:"
  "*--after[run it after this job or batch has ended]:ID:"
  "--expires[cancel it if it has not begun by then]:DURATION:"
  "--deadline[no attempt of it goes on after this time]:DURATION:"
  "--max-attempts[how many runs may fail, instead of what its task says]:N:"
  "--priority[low, normal, high, critical or a number\; higher goes first]:priority:"
  "--queue[instead of the task\'s own queue]:queue:"
  "--unique[at most one live job with this key\; \{name\} stands for an argument]:KEY:"
  "--on-conflict[when the key is taken (existing)]:on_conflict:(existing raise replace)"
  "--debounce[run it so long after the last call with this key, with its arguments]:DURATION:"
  "--max-wait[with --debounce\: so long after the first at the latest]:DURATION:"
  "--rerun[when the job with this key runs already, run once more]"
  "--order[run after earlier jobs with this key\; \{name\} is an argument]:KEY:"
  "*--tag[kept with the job]:NAME=VALUE:"
  "--notify[an address that is told of its end]:URL:"
  "--by-name[the task\'s code is elsewhere\: check only that its name is whole]"
  "--wait[wait for the end, and print the result]"
  "--timeout[with --wait\: no longer than this (exit status 124)]:DURATION:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of the task\; its last part is enough:"
  "(*)::arguments of the task\; see below:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_enqueue_defaults_added=0

_shtab_relet_flows_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_flows_defaults_added=0

_shtab_relet_flows_check_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only flows of this task]:task:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_flows_check_defaults_added=0

_shtab_relet_flows_emit_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":its name:"
  ":JSON, or - to read it from stdin (true):"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_flows_emit_defaults_added=0

_shtab_relet_flows_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only flows of this task, by its whole name]:task:"
  "--waiting-for[only flows that wait for this event\; \* stands for any text]:EVENT:"
  "--all[also those that succeeded or were cancelled]"
  "--limit[at most N flows (50)]:N:"
  "--before[only flows older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_flows_list_defaults_added=0

_shtab_relet_flows_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--task[only flows of this task, by its whole name]:task:"
  "--waiting-for[only flows that wait for this event\; \* stands for any text]:EVENT:"
  "--all[also those that succeeded or were cancelled]"
  "--limit[at most N flows (50)]:N:"
  "--before[only flows older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_flows_ls_defaults_added=0

_shtab_relet_flows_watch_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--once[draw the timeline once, and end]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":job id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_flows_watch_defaults_added=0

_shtab_relet_health_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_health_defaults_added=0

_shtab_relet_import_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_import_defaults_added=0

_shtab_relet_import_celery_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  {-A,--app}"[the Celery app, as for celery -A]:MODULE[:ATTR]:"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_import_celery_defaults_added=0

_shtab_relet_init_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":where to write them (here):"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_init_defaults_added=0

_shtab_relet_jobs_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_defaults_added=0

_shtab_relet_jobs_again_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_again_defaults_added=0

_shtab_relet_jobs_cancel_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--reason[said to the job and kept in its history]:reason:"
  "--grace[how long a running job may take to end (the setting cancel_grace\: 20s)]:grace:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_cancel_defaults_added=0

_shtab_relet_jobs_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--limit[how many (50)]:limit:"
  "--before[only jobs older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_list_defaults_added=0

_shtab_relet_jobs_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--limit[how many (50)]:limit:"
  "--before[only jobs older than this one\: the next page]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_ls_defaults_added=0

_shtab_relet_jobs_prioritize_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--to[low, normal, high, critical, or a number]:PRIORITY:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_prioritize_defaults_added=0

_shtab_relet_jobs_release_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_release_defaults_added=0

_shtab_relet_jobs_retry_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_retry_defaults_added=0

_shtab_relet_jobs_rm_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_rm_defaults_added=0

_shtab_relet_jobs_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--logs[at most N log lines (200)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":job id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_show_defaults_added=0

_shtab_relet_jobs_snooze_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--state[only jobs in this state]:state:(waiting scheduled ready running succeeded cancelled dead)"
  "--task[only jobs of this task, by its whole name]:task:"
  "--queue[only jobs of this queue]:queue:"
  "--worker[only jobs that this worker runs or ended]:NAME:"
  "--since[enqueued since\: \"2h\" ago, or an ISO 8601 time]:WHEN:"
  "--until[enqueued before that]:WHEN:"
  "--stuck[only jobs that have run for longer than FOR (10m), or whose worker is gone]:FOR:"
  "--tenant[only jobs of this tenant]:tenant:"
  "--customer[only jobs of this tenant, or with it in an argument such as customer]:customer:"
  "*--arg[only jobs with this argument]:PATH=VALUE:"
  "--text[only jobs with this text in their task, arguments or errors]:text:"
  "*--cause[only dead jobs of this cause]:CAUSE:"
  "--error[only jobs with this text in their last error]:TEXT:"
  "--resolved[only dead jobs that are resolved]"
  "--ended-since[only jobs that ended since then]:WHEN:"
  "--ended-until[only jobs that ended before then]:WHEN:"
  "--slower[only jobs whose last attempt took at least so long]:DURATION:"
  "--waited[only jobs that started at least so long after the enqueue]:DURATION:"
  "--failed[only jobs that are dead or have a failed attempt]"
  "--all[all of them]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--due[\"2h\" from now on, an ISO 8601 time, or now]:WHEN:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::job ids, or their first digits\; or give a filter\::"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_snooze_defaults_added=0

_shtab_relet_jobs_why_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":job id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_jobs_why_defaults_added=0

_shtab_relet_keys_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_keys_defaults_added=0

_shtab_relet_keys_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_keys_list_defaults_added=0

_shtab_relet_keys_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_keys_ls_defaults_added=0

_shtab_relet_keys_new_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_keys_new_defaults_added=0

_shtab_relet_keys_rotate_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--force[also while live workers do not have that key]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_keys_rotate_defaults_added=0

_shtab_relet_leases_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[how many (200, at most 1000)]:limit:"
  "--expired[only those whose lease has lapsed]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_leases_defaults_added=0

_shtab_relet_limits_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_defaults_added=0

_shtab_relet_limits_forget_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a limit:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_forget_defaults_added=0

_shtab_relet_limits_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_list_defaults_added=0

_shtab_relet_limits_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_ls_defaults_added=0

_shtab_relet_limits_pause_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--for[resume by itself after this time]:DURATION:"
  "--reason[said to whoever asks why jobs do not run]:reason:"
  "--key[only this key of them]:KEY:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a limit:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_pause_defaults_added=0

_shtab_relet_limits_resume_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--key[only this key of them]:KEY:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a limit:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_resume_defaults_added=0

_shtab_relet_limits_set_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--concurrency[jobs at once, ready or running\; \"none\" takes it away]:N:"
  "--rate[units that start in a time\: \"50\/min\", \"10\/s\;20000\/day\"\; or \"none\"]:RATE:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a limit:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_set_defaults_added=0

_shtab_relet_limits_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--after[the page behind this key]:KEY:"
  "--limit[at most N keys (20)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a limit:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_limits_show_defaults_added=0

_shtab_relet_lines_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_defaults_added=0

_shtab_relet_lines_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--blocked[only those whose head is dead]"
  "--after[the page behind this key]:KEY:"
  "--limit[at most N (50)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_list_defaults_added=0

_shtab_relet_lines_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--blocked[only those whose head is dead]"
  "--after[the page behind this key]:KEY:"
  "--limit[at most N (50)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_ls_defaults_added=0

_shtab_relet_lines_release_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--head[do nothing unless this job is still the head]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":an order key:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_release_defaults_added=0

_shtab_relet_lines_retry_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--head[do nothing unless this job is still the head]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":an order key:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_retry_defaults_added=0

_shtab_relet_lines_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N (50)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":an order key:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_show_defaults_added=0

_shtab_relet_lines_skip_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[kept with the job]:reason:"
  "--head[do nothing unless this job is still the head]:ID:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":an order key:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_lines_skip_defaults_added=0

_shtab_relet_mcp_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--role[viewer reads, operator changes (viewer)]:role:(viewer operator admin)"
  "*--scope[offer these operations in place of the usual ones, such as \"dead.\*\"\; may be repeated]:PATTERN:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_mcp_defaults_added=0

_shtab_relet_migrate_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_migrate_defaults_added=0

_shtab_relet_migrate_apply_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_migrate_apply_defaults_added=0

_shtab_relet_migrate_plan_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_migrate_plan_defaults_added=0

_shtab_relet_migrate_status_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_migrate_status_defaults_added=0

_shtab_relet_queues_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_defaults_added=0

_shtab_relet_queues_drain_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[said to whoever asks why jobs do not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_drain_defaults_added=0

_shtab_relet_queues_limit_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--concurrency[jobs that run at once, in all workers together]:N:"
  "--rate[jobs that start in a time\: \"50\/min\", \"10\/s\;20000\/day\"]:RATE:"
  "--per-worker[jobs that run at once in each worker]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_limit_defaults_added=0

_shtab_relet_queues_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_list_defaults_added=0

_shtab_relet_queues_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_ls_defaults_added=0

_shtab_relet_queues_pause_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--for[resume by itself after this time]:DURATION:"
  "--reason[said to whoever asks why jobs do not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_pause_defaults_added=0

_shtab_relet_queues_purge_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_purge_defaults_added=0

_shtab_relet_queues_resume_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_resume_defaults_added=0

_shtab_relet_queues_share_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of the queue:"
  ":as fair_by says\; \"\" for jobs that name none:"
  ":1 to 1000\; all have 1 at first:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_share_defaults_added=0

_shtab_relet_queues_shares_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of the queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_shares_defaults_added=0

_shtab_relet_queues_unlimit_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--forget[only until a worker starts whose code or settings declare one\: that counts again]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a queue:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_unlimit_defaults_added=0

_shtab_relet_queues_unshare_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of the queue:"
  ":as fair_by says\; \"\" for jobs that name none:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_queues_unshare_defaults_added=0

_shtab_relet_recover_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--dry-run[show whose jobs would be given back, and change nothing]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_recover_defaults_added=0

_shtab_relet_routines_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_defaults_added=0

_shtab_relet_routines_backfill_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N runs (1000)]:N:"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a routine:"
  ":the first due time (ISO 8601):"
  ":due times before this one (ISO 8601):"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_backfill_defaults_added=0

_shtab_relet_routines_delete_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_delete_defaults_added=0

_shtab_relet_routines_disable_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[said to whoever asks why it does not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_disable_defaults_added=0

_shtab_relet_routines_enable_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_enable_defaults_added=0

_shtab_relet_routines_history_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N due times (20)]:N:"
  "--before[only due times before this one (ISO 8601)\: the next page]:TIME:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_history_defaults_added=0

_shtab_relet_routines_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_list_defaults_added=0

_shtab_relet_routines_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_ls_defaults_added=0

_shtab_relet_routines_pause_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[said to whoever asks why it does not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_pause_defaults_added=0

_shtab_relet_routines_resume_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_resume_defaults_added=0

_shtab_relet_routines_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N due times (20)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_show_defaults_added=0

_shtab_relet_routines_trigger_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--force[also if it is disabled, runs, or waits for what it depends on]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a routine:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_routines_trigger_defaults_added=0

_shtab_relet_run_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--once[instead\: work off what is ready in the store, then end]"
  "*"{-q,--queues}"[with --once\: only these queues]:QUEUE[=SHARE]:"
  "--slots[with --once\: jobs at once]:NUMBER:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of the task\; its last part is enough:"
  "(*)::arguments of the task\; see below:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_run_defaults_added=0

_shtab_relet_scale_hint_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  {-q,--queue}"[of this queue alone]:QUEUE:"
  "--within[how long a job should wait at most (30s)]:DURATION:"
  "--slots[of each worker (as those have that are there)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_scale_hint_defaults_added=0

_shtab_relet_schedules_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_defaults_added=0

_shtab_relet_schedules_backfill_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N runs (1000)]:N:"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a schedule:"
  ":the first due time (ISO 8601):"
  ":due times before this one (ISO 8601):"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_backfill_defaults_added=0

_shtab_relet_schedules_delete_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--dry-run[show what would be changed, and change nothing]"
  "--yes[do not ask]"
  "--no-input[never ask\: refuse what would need an answer]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_delete_defaults_added=0

_shtab_relet_schedules_disable_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[said to whoever asks why it does not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_disable_defaults_added=0

_shtab_relet_schedules_enable_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_enable_defaults_added=0

_shtab_relet_schedules_history_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N due times (20)]:N:"
  "--before[only due times before this one (ISO 8601)\: the next page]:TIME:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_history_defaults_added=0

_shtab_relet_schedules_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_list_defaults_added=0

_shtab_relet_schedules_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_ls_defaults_added=0

_shtab_relet_schedules_pause_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[said to whoever asks why it does not run]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_pause_defaults_added=0

_shtab_relet_schedules_resume_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_resume_defaults_added=0

_shtab_relet_schedules_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--limit[at most N due times (20)]:N:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_show_defaults_added=0

_shtab_relet_schedules_trigger_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--force[also if it is disabled, runs, or waits for what it depends on]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a schedule:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_trigger_defaults_added=0

_shtab_relet_schedules_upsert_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--every[time between due times\; the first is now]:DURATION:"
  "--cron[five fields, such as \"30 9 \* \* mon-fri\"]:EXPRESSION:"
  "--tz[the zone of --cron, such as Europe\/Oslo (UTC)]:ZONE:"
  "--catchup[due times while no worker ran\: skip, latest or a number (latest)]:HOW:"
  "--overlap[a due time while a run has not ended (skip)]:overlap:(skip queue allow)"
  "--jitter[runs start up to so much later]:DURATION:"
  "*--depends-on[wait for this one to succeed first\; repeatable]:NAME:"
  "--max-consecutive-failures[dead runs in a row that disable it (never)]:N:"
  "--disabled[a new one is disabled at first]"
  "--priority[low, normal, high, critical or a number\; higher goes first]:priority:"
  "--queue[instead of the task\'s own queue]:queue:"
  "--by-name[the task\'s code is elsewhere\: check only that its name is whole]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":its name:"
  ":name of the task\; its last part is enough:"
  "(*)::arguments of the task\; see below:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_schedules_upsert_defaults_added=0

_shtab_relet_status_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_status_defaults_added=0

_shtab_relet_tasks_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--since[\"24h\" ago (the default), or an ISO 8601 time]:WHEN:"
  "--queue[only runs in this queue]:queue:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_tasks_defaults_added=0

_shtab_relet_tokens_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_tokens_defaults_added=0

_shtab_relet_tokens_add_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--role[viewer reads, operator changes, admin lets people in]:role:(viewer operator admin)"
  "*--scope[what it is for, such as \"jobs.\*\" or \"dead.list\"\; may be repeated (all)]:PATTERN:"
  "--lasts[how long it is valid (90d), or \"forever\"]:DURATION:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":whose it is\: a program, or a person:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_tokens_add_defaults_added=0

_shtab_relet_tokens_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_tokens_list_defaults_added=0

_shtab_relet_tokens_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_tokens_ls_defaults_added=0

_shtab_relet_tokens_revoke_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):ids, as ls shows them:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_tokens_revoke_defaults_added=0

_shtab_relet_top_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--interval[between two pictures (1s)]:DURATION:"
  "--once[one picture, and end]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_top_defaults_added=0

_shtab_relet_up_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "*--only[this program alone\; may be repeated]:PROGRAM:"
  "--no-node[in a cluster\: the node is a service of its own]"
  "--dev[for development\: new processes when code changes, .env.local, mocks]"
  "--daemon[in the background\; see relet up logs]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_defaults_added=0

_shtab_relet_up_delete_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_delete_defaults_added=0

_shtab_relet_up_describe_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_describe_defaults_added=0

_shtab_relet_up_flush_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_flush_defaults_added=0

_shtab_relet_up_import_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--env[of an ecosystem file\: lay env_NAME over env]:NAME:"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":ecosystem.config.js, its JSON or YAML, or a Procfile:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_import_defaults_added=0

_shtab_relet_up_logs_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--lines[the last so many lines (20)]:N:"
  {-f,--follow}"[then whatever comes, until interrupted]"
  "--grep[only lines with this text, in any case]:TEXT:"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_logs_defaults_added=0

_shtab_relet_up_reload_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_reload_defaults_added=0

_shtab_relet_up_restart_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_restart_defaults_added=0

_shtab_relet_up_scale_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":PROGRAM:"
  ":how many slots:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_scale_defaults_added=0

_shtab_relet_up_start_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_start_defaults_added=0

_shtab_relet_up_status_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--watch[again and again, until q]"
  "--ready[exit status 6 unless all that should run is ready]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_status_defaults_added=0

_shtab_relet_up_stop_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::of a program or a slot\; none\: all:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_stop_defaults_added=0

_shtab_relet_up_systemd_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--user[for the system, to run as this user\; without it\: a service of your own]:NAME:"
  "--node[in a cluster\: the second unit, which runs the node]"
  "--folder[for lock, control socket and logs (.relet beside the settings)]:PATH:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_up_systemd_defaults_added=0

_shtab_relet_uptime_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--objective[for how much of the time a queue should have one (99.9)]:PERCENT:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_uptime_defaults_added=0

_shtab_relet_version_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_version_defaults_added=0

_shtab_relet_views_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_views_defaults_added=0

_shtab_relet_views_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_views_list_defaults_added=0

_shtab_relet_views_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_views_ls_defaults_added=0

_shtab_relet_views_rm_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":the name of the view:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_views_rm_defaults_added=0

_shtab_relet_views_save_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":the name of the view:"
  ":as in the search bar\: \"state\:dead customer\:acme\":"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_views_save_defaults_added=0

_shtab_relet_web_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--host[address to listen on (127.0.0.1\: this host alone)]:host:"
  "--port[port to listen on (8700)\; 0\: any that is free]:port:"
  "--auth[who has to sign in\: nobody on loopback, everybody elsewhere (auto)\; everybody (on)\; nobody (off)]:auth:(auto on off)"
  "*--allow-host[also answer to this name, where nobody has to sign in\; may be repeated]:NAME:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_web_defaults_added=0

_shtab_relet_webhooks_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_defaults_added=0

_shtab_relet_webhooks_add_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "*"{-e,--event}"[job.succeeded, job.failed, job.dead, job.cancelled, job.recovered, cause.new, cause.returned, queue.paused, queue.resumed, schedule.disabled, breaker.opened, breaker.closed, health.changed, or \*]:events:"
  "--name[by default the name of the host]:name:"
  "*--queue[only of jobs of this queue]:queues:"
  "*--task[only of jobs of this task]:tasks:"
  "--format[told]:told:(standard cloudevents)"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":https\:\/\/\…:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_add_defaults_added=0

_shtab_relet_webhooks_deliveries_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--webhook[to this one]:webhook:"
  "--state[state]:state:(pending delivered failed dropped)"
  "--limit[at most so many (50)]:limit:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":one message:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_deliveries_defaults_added=0

_shtab_relet_webhooks_disable_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--reason[kept with it]:reason:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a webhook:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_disable_defaults_added=0

_shtab_relet_webhooks_enable_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a webhook:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_enable_defaults_added=0

_shtab_relet_webhooks_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_list_defaults_added=0

_shtab_relet_webhooks_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_ls_defaults_added=0

_shtab_relet_webhooks_redeliver_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*):messages:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_redeliver_defaults_added=0

_shtab_relet_webhooks_rm_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a webhook:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_rm_defaults_added=0

_shtab_relet_webhooks_rotate_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--keep[how long the former one signs, too (1d)]:DURATION:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a webhook:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_rotate_defaults_added=0

_shtab_relet_webhooks_show_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a webhook:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_show_defaults_added=0

_shtab_relet_webhooks_test_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a webhook:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_webhooks_test_defaults_added=0

_shtab_relet_why_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a routine or schedule\; or a job\'s id, or its first digits:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_why_defaults_added=0

_shtab_relet_worker_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--help-all[also show all other settings]"
  {-A,--app}"[Where the App is\: module\:attribute, or module when it holds one App. (the only App in app.py, tasks.py, main.py or \<package\>\/tasks.py)]:TEXT:"
  "--url[Where jobs are kept\: sqlite\:\/\/\/file.db, sqlite\+stdlib\:\/\/\/file.db, postgresql\:\/\/host,host\/database or cluster\:\/\/\/cluster.toml. A cluster.toml in the project sets it, over the other files. (sqlite\:\/\/\/relet.db)]:URL:"
  "*"{-q,--queues}"[Queues to work on with their shares, such as email\=5,default\=1\; \* stands for all others. (all queues, evenly)]:QUEUE=SHARE:"
  "--slots[Jobs that run at once in one worker process. A worker of async def tasks alone may have 1000 and more. (10)]:NUMBER:"
  "--worker[Name of this worker in the registry and in log lines. Only a label\: each process start has an identity of its own. (host name and process id)]:NAME:"
  "--grace[How long running jobs may go on after a worker was told to stop\; what remains is given back, at no cost to it. (30s)]:DURATION:"
  "--log-level[The least level of log lines that are written. (info)]:debug|info|warning|error:"
  "--queue-limits[What queues are held to in all workers together, such as lead\=5 50\/min 2\/worker\: at once, in a time, and in each worker. A person may say something else at run time. (none)]:QUEUE=LIMIT:"
  "--turn-size[Jobs that one transaction settles and claims at most. (500)]:NUMBER:"
  "--claims[quick\: a job starts without waiting for the disk\; after a crash of the database its token may come twice. (durable)]:durable|quick:"
  "--lease[How long a worker that is not heard of keeps its jobs. Not a limit for the run of a job\: that is its timeout. (1m30s)]:DURATION:"
  "--heartbeat[How often a worker renews its lease\; at most a third of it, or half if it is 2 minutes or more. (a third of the lease)]:DURATION:"
  "--hold-lease[For how long a process beside the worker renews the lease while native code lets none of the worker\'s threads run. (not at all\: the lease lapses)]:DURATION:"
  "--poll[The longest sleep before an idle worker looks for jobs again, should no wake-up reach it. (2s, or a quarter of a lease below 8s)]:DURATION:"
  "--routine-grace[The same for runs of routines and schedules, if it is shorter than grace. A continuous one ends with its pass. (30s)]:DURATION:"
  "--orphan-grace[The same for processes whose supervisor (relet up) has been killed\: a second later they are gone. (2s)]:DURATION:"
  "--max-concurrent-routines[Runs of routines at once, in the whole cluster\; the others wait, by priority. Continuous ones do not count. (no limit)]:NUMBER:"
  "--cancel-grace[How long a cancelled or timed-out job has to end by itself before it is abandoned or killed, unless its cancel says. (20s)]:DURATION:"
  "--offers[What this worker offers to jobs that need it, such as gpu\=a100,region\=eu. (nothing)]:KEY=VALUE:"
  "--tier[Workers of tier 0 claim first\; those of a higher number take only what has waited for tier_wait\: a standby. (0)]:NUMBER:"
  "--tier-wait[How long a job has to wait before a worker of a higher tier takes it. (5s)]:DURATION:"
  "--seat[Of the workers that name the same seat one claims jobs\; the others are ready, and take over when it is gone. (none\: it claims at once)]:TEXT:"
  "--seat-rank[Which of them is preferred\: the one with the lowest number. (0)]:NUMBER:"
  "--seat-failback[Whether this worker, once it is ready, takes the seat back from one with a higher number (auto), or a person decides. (manual)]:manual|auto:"
  "--max-payload[The largest encoded arguments, and the largest result, of one job. Larger ones belong into a file or a table. (256K)]:SIZE:"
  "--max-backlog[Jobs that may wait in one queue. A worker closes a fuller one within seconds, until a tenth of them is done. (no limit)]:NUMBER:"
  "--keep-finished[How long finished jobs and their results are kept. (7d)]:DURATION:"
  "--keep-dead[How long dead letters are kept after they were resolved\; unresolved ones are kept for ever. (30d)]:DURATION:"
  "--keep-audit[How long it is kept what people did over HTTP. (90d)]:DURATION:"
  "--health-window[By the runs of so long a queue or a worker is judged healthy or not. (5m)]:DURATION:"
  "--health-errors[More failed runs than this while none succeeds, within the window\: not healthy. (5)]:NUMBER:"
  "--health-recovered-errors[To be healthy again, fewer runs than this must have failed within the window, and one must have succeeded. (3)]:NUMBER:"
  "--health-failure-percent[A larger part of the runs failed within the window\: not healthy\; to be healthy again, it has to be smaller. (5)]:NUMBER:"
  "--health-minimum[The part that failed counts from so many runs on, or when more have failed than health_errors. (20)]:NUMBER:"
  "--prices[What models cost per million tokens, in and out, for ctx.llm, such as claude-3-haiku\*\=0.25\/1.25. What code says comes before it, what genai-prices says behind it. (none)]:MODEL=IN/OUT:"
  "--lock-dir[A directory of this host for the files by whose locks workers notice each other\'s death at once. (\/tmp\/relet-UID)]:TEXT:"
  "--webhook-slots[Messages to webhooks that are on their way at once in one worker process, beside its jobs. 0\: it sends none. (20)]:NUMBER:"
  "--webhook-timeout[How long a webhook has to answer, all in all. (15s)]:DURATION:"
  "--webhook-allow[Networks of your own that messages may be sent to, such as 10.1.0.0\/16, beside public addresses. (none)]:NETWORK:"
  "--webhook-patience[A webhook that has failed for so long without a success is disabled\; 0\: never. (5d)]:DURATION:"
  "--webhook-secret[Signs what jobs tell to addresses of their own (notify). Not for a command line. (none\: it goes unsigned)]:SECRET:"
  "--keys[Encrypt what jobs carry with the first of these keys, and decrypt with any\; or module\:function, which returns them. (none\: nothing is encrypted)]:KEY:"
  "--hash-key[Hashes the fields of key templates that are written \{email\:hash\}. It is never rotated. Not for a command line. ()]:KEY:"
  "--decrypt-role[The least role that sees encrypted values on the dashboard and over HTTP. (operator)]:viewer|operator|admin|nobody:"
  "--mock[1\: calls that the app declares by app.mock go to their stand-ins, and not to the outside world. always\: also with a store that others share. (0)]:0|1|always:"
  "--release[The version of your application. Charts mark when the first worker of each release started. (none)]:TEXT:"
  "--trace-url[Where traces are shown, with \{trace\} in the place of the id\: pages of jobs link there. (none)]:ADDRESS:"
  "--log-format[Log lines for people (pretty) or for programs (json). (pretty)]:pretty|json:"
  "--patience[how long to wait for a store that does not answer at start (30s)]:DURATION:"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_worker_defaults_added=0

_shtab_relet_workers_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_workers_defaults_added=0

_shtab_relet_workers_drain_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--all[all live workers]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::name of a worker, or the beginning of its session id:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_workers_drain_defaults_added=0

_shtab_relet_workers_list_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--ended[also those that ended within this time, such as \"1h\"]:WITHIN:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_workers_list_defaults_added=0

_shtab_relet_workers_ls_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--ended[also those that ended within this time, such as \"1h\"]:WITHIN:"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_workers_ls_defaults_added=0

_shtab_relet_workers_promote_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  ":name of a worker, or the beginning of its session id:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_workers_promote_defaults_added=0

_shtab_relet_workers_stop_options=(
  "(- : *)"{-h,--help}"[show this help message and exit]"
  "--all[all live workers]"
  "--url[where jobs are kept\; better RELET_URL when it holds a password]:URL:"
  {-A,--app}"[where the App is (RELET_APP)]:MODULE[:ATTR]:"
  "--json[one JSON object]"
  "--jsonl[one JSON object a line]"
  "--quiet[say nothing but data and errors]"
  "--no-color[no colours (as with NO_COLOR, or off a terminal)]"
  "(*)::name of a worker, or the beginning of its session id:"
)

# guard to ensure default positional specs are added only once per session
_shtab_relet_workers_stop_defaults_added=0


_shtab_relet() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->relet'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_defaults_added )); then
    if (( ${_shtab_relet_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_options[(I)${(q)remainder}*]} +          ${_shtab_relet_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_options+=(': :_shtab_relet_commands' '*::: :->relet')
    fi
    _shtab_relet_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_options

  case $state in
    relet)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet-$line[1]:"
      case $line[1] in
        audit) _arguments -C -s $_shtab_relet_audit_options ;;
        backup) _arguments -C -s $_shtab_relet_backup_options ;;
        batches) _shtab_relet_batches ;;
        breakers) _shtab_relet_breakers ;;
        budgets) _shtab_relet_budgets ;;
        bulk) _shtab_relet_bulk ;;
        cluster) _shtab_relet_cluster ;;
        completion) _arguments -C -s $_shtab_relet_completion_options ;;
        costs) _arguments -C -s $_shtab_relet_costs_options ;;
        customers) _shtab_relet_customers ;;
        dead) _shtab_relet_dead ;;
        demo) _arguments -C -s $_shtab_relet_demo_options ;;
        doctor) _arguments -C -s $_shtab_relet_doctor_options ;;
        enqueue) _arguments -C -s $_shtab_relet_enqueue_options ;;
        flows) _shtab_relet_flows ;;
        health) _arguments -C -s $_shtab_relet_health_options ;;
        import) _shtab_relet_import ;;
        init) _arguments -C -s $_shtab_relet_init_options ;;
        jobs) _shtab_relet_jobs ;;
        keys) _shtab_relet_keys ;;
        leases) _arguments -C -s $_shtab_relet_leases_options ;;
        limits) _shtab_relet_limits ;;
        lines) _shtab_relet_lines ;;
        mcp) _arguments -C -s $_shtab_relet_mcp_options ;;
        migrate) _shtab_relet_migrate ;;
        queues) _shtab_relet_queues ;;
        recover) _arguments -C -s $_shtab_relet_recover_options ;;
        routines) _shtab_relet_routines ;;
        run) _arguments -C -s $_shtab_relet_run_options ;;
        scale-hint) _arguments -C -s $_shtab_relet_scale_hint_options ;;
        schedules) _shtab_relet_schedules ;;
        status) _arguments -C -s $_shtab_relet_status_options ;;
        tasks) _arguments -C -s $_shtab_relet_tasks_options ;;
        tokens) _shtab_relet_tokens ;;
        top) _arguments -C -s $_shtab_relet_top_options ;;
        up) _shtab_relet_up ;;
        uptime) _arguments -C -s $_shtab_relet_uptime_options ;;
        version) _arguments -C -s $_shtab_relet_version_options ;;
        views) _shtab_relet_views ;;
        web) _arguments -C -s $_shtab_relet_web_options ;;
        webhooks) _shtab_relet_webhooks ;;
        why) _arguments -C -s $_shtab_relet_why_options ;;
        worker) _arguments -C -s $_shtab_relet_worker_options ;;
        workers) _shtab_relet_workers ;;
      esac
  esac
}

_shtab_relet_batches() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->batches'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_batches_defaults_added )); then
    if (( ${_shtab_relet_batches_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_batches_options[(I)${(q)remainder}*]} +          ${_shtab_relet_batches_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_batches_options+=(': :_shtab_relet_batches_commands' '*::: :->batches')
    fi
    _shtab_relet_batches_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_batches_options

  case $state in
    batches)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_batches-$line[1]:"
      case $line[1] in
        list) _arguments -C -s $_shtab_relet_batches_list_options ;;
        ls) _arguments -C -s $_shtab_relet_batches_ls_options ;;
        show) _arguments -C -s $_shtab_relet_batches_show_options ;;
      esac
  esac
}

_shtab_relet_breakers() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->breakers'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_breakers_defaults_added )); then
    if (( ${_shtab_relet_breakers_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_breakers_options[(I)${(q)remainder}*]} +          ${_shtab_relet_breakers_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_breakers_options+=(': :_shtab_relet_breakers_commands' '*::: :->breakers')
    fi
    _shtab_relet_breakers_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_breakers_options

  case $state in
    breakers)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_breakers-$line[1]:"
      case $line[1] in
        close) _arguments -C -s $_shtab_relet_breakers_close_options ;;
        list) _arguments -C -s $_shtab_relet_breakers_list_options ;;
        ls) _arguments -C -s $_shtab_relet_breakers_ls_options ;;
        open) _arguments -C -s $_shtab_relet_breakers_open_options ;;
        reset) _arguments -C -s $_shtab_relet_breakers_reset_options ;;
        show) _arguments -C -s $_shtab_relet_breakers_show_options ;;
      esac
  esac
}

_shtab_relet_budgets() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->budgets'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_budgets_defaults_added )); then
    if (( ${_shtab_relet_budgets_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_budgets_options[(I)${(q)remainder}*]} +          ${_shtab_relet_budgets_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_budgets_options+=(': :_shtab_relet_budgets_commands' '*::: :->budgets')
    fi
    _shtab_relet_budgets_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_budgets_options

  case $state in
    budgets)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_budgets-$line[1]:"
      case $line[1] in
        forget) _arguments -C -s $_shtab_relet_budgets_forget_options ;;
        lift) _arguments -C -s $_shtab_relet_budgets_lift_options ;;
        list) _arguments -C -s $_shtab_relet_budgets_list_options ;;
        ls) _arguments -C -s $_shtab_relet_budgets_ls_options ;;
        set) _arguments -C -s $_shtab_relet_budgets_set_options ;;
        show) _arguments -C -s $_shtab_relet_budgets_show_options ;;
      esac
  esac
}

_shtab_relet_bulk() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->bulk'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_bulk_defaults_added )); then
    if (( ${_shtab_relet_bulk_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_bulk_options[(I)${(q)remainder}*]} +          ${_shtab_relet_bulk_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_bulk_options+=(': :_shtab_relet_bulk_commands' '*::: :->bulk')
    fi
    _shtab_relet_bulk_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_bulk_options

  case $state in
    bulk)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_bulk-$line[1]:"
      case $line[1] in
        list) _arguments -C -s $_shtab_relet_bulk_list_options ;;
        ls) _arguments -C -s $_shtab_relet_bulk_ls_options ;;
        show) _arguments -C -s $_shtab_relet_bulk_show_options ;;
        start) _arguments -C -s $_shtab_relet_bulk_start_options ;;
        stop) _arguments -C -s $_shtab_relet_bulk_stop_options ;;
        undo) _arguments -C -s $_shtab_relet_bulk_undo_options ;;
      esac
  esac
}

_shtab_relet_cluster() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->cluster'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_cluster_defaults_added )); then
    if (( ${_shtab_relet_cluster_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_cluster_options[(I)${(q)remainder}*]} +          ${_shtab_relet_cluster_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_cluster_options+=(': :_shtab_relet_cluster_commands' '*::: :->cluster')
    fi
    _shtab_relet_cluster_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_cluster_options

  case $state in
    cluster)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_cluster-$line[1]:"
      case $line[1] in
        compare) _arguments -C -s $_shtab_relet_cluster_compare_options ;;
        demo) _arguments -C -s $_shtab_relet_cluster_demo_options ;;
        health) _arguments -C -s $_shtab_relet_cluster_health_options ;;
        init) _arguments -C -s $_shtab_relet_cluster_init_options ;;
        node) _arguments -C -s $_shtab_relet_cluster_node_options ;;
        replace) _arguments -C -s $_shtab_relet_cluster_replace_options ;;
      esac
  esac
}

_shtab_relet_customers() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->customers'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_customers_defaults_added )); then
    if (( ${_shtab_relet_customers_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_customers_options[(I)${(q)remainder}*]} +          ${_shtab_relet_customers_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_customers_options+=(': :_shtab_relet_customers_commands' '*::: :->customers')
    fi
    _shtab_relet_customers_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_customers_options

  case $state in
    customers)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_customers-$line[1]:"
      case $line[1] in
        holds) _arguments -C -s $_shtab_relet_customers_holds_options ;;
        list) _arguments -C -s $_shtab_relet_customers_list_options ;;
        ls) _arguments -C -s $_shtab_relet_customers_ls_options ;;
        pause) _arguments -C -s $_shtab_relet_customers_pause_options ;;
        resume) _arguments -C -s $_shtab_relet_customers_resume_options ;;
        throttle) _arguments -C -s $_shtab_relet_customers_throttle_options ;;
      esac
  esac
}

_shtab_relet_dead() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->dead'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_dead_defaults_added )); then
    if (( ${_shtab_relet_dead_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_dead_options[(I)${(q)remainder}*]} +          ${_shtab_relet_dead_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_dead_options+=(': :_shtab_relet_dead_commands' '*::: :->dead')
    fi
    _shtab_relet_dead_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_dead_options

  case $state in
    dead)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_dead-$line[1]:"
      case $line[1] in
        causes) _arguments -C -s $_shtab_relet_dead_causes_options ;;
        list) _arguments -C -s $_shtab_relet_dead_list_options ;;
        ls) _arguments -C -s $_shtab_relet_dead_ls_options ;;
        mute) _arguments -C -s $_shtab_relet_dead_mute_options ;;
        muted) _arguments -C -s $_shtab_relet_dead_muted_options ;;
        note) _arguments -C -s $_shtab_relet_dead_note_options ;;
        resolve) _arguments -C -s $_shtab_relet_dead_resolve_options ;;
        retry) _arguments -C -s $_shtab_relet_dead_retry_options ;;
        rm) _arguments -C -s $_shtab_relet_dead_rm_options ;;
        show) _arguments -C -s $_shtab_relet_dead_show_options ;;
        stats) _arguments -C -s $_shtab_relet_dead_stats_options ;;
        undo) _arguments -C -s $_shtab_relet_dead_undo_options ;;
        unmute) _arguments -C -s $_shtab_relet_dead_unmute_options ;;
      esac
  esac
}

_shtab_relet_flows() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->flows'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_flows_defaults_added )); then
    if (( ${_shtab_relet_flows_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_flows_options[(I)${(q)remainder}*]} +          ${_shtab_relet_flows_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_flows_options+=(': :_shtab_relet_flows_commands' '*::: :->flows')
    fi
    _shtab_relet_flows_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_flows_options

  case $state in
    flows)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_flows-$line[1]:"
      case $line[1] in
        check) _arguments -C -s $_shtab_relet_flows_check_options ;;
        emit) _arguments -C -s $_shtab_relet_flows_emit_options ;;
        list) _arguments -C -s $_shtab_relet_flows_list_options ;;
        ls) _arguments -C -s $_shtab_relet_flows_ls_options ;;
        watch) _arguments -C -s $_shtab_relet_flows_watch_options ;;
      esac
  esac
}

_shtab_relet_import() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->import'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_import_defaults_added )); then
    if (( ${_shtab_relet_import_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_import_options[(I)${(q)remainder}*]} +          ${_shtab_relet_import_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_import_options+=(': :_shtab_relet_import_commands' '*::: :->import')
    fi
    _shtab_relet_import_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_import_options

  case $state in
    import)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_import-$line[1]:"
      case $line[1] in
        celery) _arguments -C -s $_shtab_relet_import_celery_options ;;
      esac
  esac
}

_shtab_relet_jobs() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->jobs'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_jobs_defaults_added )); then
    if (( ${_shtab_relet_jobs_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_jobs_options[(I)${(q)remainder}*]} +          ${_shtab_relet_jobs_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_jobs_options+=(': :_shtab_relet_jobs_commands' '*::: :->jobs')
    fi
    _shtab_relet_jobs_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_jobs_options

  case $state in
    jobs)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_jobs-$line[1]:"
      case $line[1] in
        again) _arguments -C -s $_shtab_relet_jobs_again_options ;;
        cancel) _arguments -C -s $_shtab_relet_jobs_cancel_options ;;
        list) _arguments -C -s $_shtab_relet_jobs_list_options ;;
        ls) _arguments -C -s $_shtab_relet_jobs_ls_options ;;
        prioritize) _arguments -C -s $_shtab_relet_jobs_prioritize_options ;;
        release) _arguments -C -s $_shtab_relet_jobs_release_options ;;
        retry) _arguments -C -s $_shtab_relet_jobs_retry_options ;;
        rm) _arguments -C -s $_shtab_relet_jobs_rm_options ;;
        show) _arguments -C -s $_shtab_relet_jobs_show_options ;;
        snooze) _arguments -C -s $_shtab_relet_jobs_snooze_options ;;
        why) _arguments -C -s $_shtab_relet_jobs_why_options ;;
      esac
  esac
}

_shtab_relet_keys() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->keys'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_keys_defaults_added )); then
    if (( ${_shtab_relet_keys_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_keys_options[(I)${(q)remainder}*]} +          ${_shtab_relet_keys_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_keys_options+=(': :_shtab_relet_keys_commands' '*::: :->keys')
    fi
    _shtab_relet_keys_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_keys_options

  case $state in
    keys)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_keys-$line[1]:"
      case $line[1] in
        list) _arguments -C -s $_shtab_relet_keys_list_options ;;
        ls) _arguments -C -s $_shtab_relet_keys_ls_options ;;
        new) _arguments -C -s $_shtab_relet_keys_new_options ;;
        rotate) _arguments -C -s $_shtab_relet_keys_rotate_options ;;
      esac
  esac
}

_shtab_relet_limits() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->limits'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_limits_defaults_added )); then
    if (( ${_shtab_relet_limits_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_limits_options[(I)${(q)remainder}*]} +          ${_shtab_relet_limits_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_limits_options+=(': :_shtab_relet_limits_commands' '*::: :->limits')
    fi
    _shtab_relet_limits_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_limits_options

  case $state in
    limits)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_limits-$line[1]:"
      case $line[1] in
        forget) _arguments -C -s $_shtab_relet_limits_forget_options ;;
        list) _arguments -C -s $_shtab_relet_limits_list_options ;;
        ls) _arguments -C -s $_shtab_relet_limits_ls_options ;;
        pause) _arguments -C -s $_shtab_relet_limits_pause_options ;;
        resume) _arguments -C -s $_shtab_relet_limits_resume_options ;;
        set) _arguments -C -s $_shtab_relet_limits_set_options ;;
        show) _arguments -C -s $_shtab_relet_limits_show_options ;;
      esac
  esac
}

_shtab_relet_lines() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->lines'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_lines_defaults_added )); then
    if (( ${_shtab_relet_lines_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_lines_options[(I)${(q)remainder}*]} +          ${_shtab_relet_lines_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_lines_options+=(': :_shtab_relet_lines_commands' '*::: :->lines')
    fi
    _shtab_relet_lines_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_lines_options

  case $state in
    lines)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_lines-$line[1]:"
      case $line[1] in
        list) _arguments -C -s $_shtab_relet_lines_list_options ;;
        ls) _arguments -C -s $_shtab_relet_lines_ls_options ;;
        release) _arguments -C -s $_shtab_relet_lines_release_options ;;
        retry) _arguments -C -s $_shtab_relet_lines_retry_options ;;
        show) _arguments -C -s $_shtab_relet_lines_show_options ;;
        skip) _arguments -C -s $_shtab_relet_lines_skip_options ;;
      esac
  esac
}

_shtab_relet_migrate() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->migrate'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_migrate_defaults_added )); then
    if (( ${_shtab_relet_migrate_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_migrate_options[(I)${(q)remainder}*]} +          ${_shtab_relet_migrate_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_migrate_options+=(': :_shtab_relet_migrate_commands' '*::: :->migrate')
    fi
    _shtab_relet_migrate_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_migrate_options

  case $state in
    migrate)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_migrate-$line[1]:"
      case $line[1] in
        apply) _arguments -C -s $_shtab_relet_migrate_apply_options ;;
        plan) _arguments -C -s $_shtab_relet_migrate_plan_options ;;
        status) _arguments -C -s $_shtab_relet_migrate_status_options ;;
      esac
  esac
}

_shtab_relet_queues() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->queues'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_queues_defaults_added )); then
    if (( ${_shtab_relet_queues_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_queues_options[(I)${(q)remainder}*]} +          ${_shtab_relet_queues_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_queues_options+=(': :_shtab_relet_queues_commands' '*::: :->queues')
    fi
    _shtab_relet_queues_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_queues_options

  case $state in
    queues)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_queues-$line[1]:"
      case $line[1] in
        drain) _arguments -C -s $_shtab_relet_queues_drain_options ;;
        limit) _arguments -C -s $_shtab_relet_queues_limit_options ;;
        list) _arguments -C -s $_shtab_relet_queues_list_options ;;
        ls) _arguments -C -s $_shtab_relet_queues_ls_options ;;
        pause) _arguments -C -s $_shtab_relet_queues_pause_options ;;
        purge) _arguments -C -s $_shtab_relet_queues_purge_options ;;
        resume) _arguments -C -s $_shtab_relet_queues_resume_options ;;
        share) _arguments -C -s $_shtab_relet_queues_share_options ;;
        shares) _arguments -C -s $_shtab_relet_queues_shares_options ;;
        unlimit) _arguments -C -s $_shtab_relet_queues_unlimit_options ;;
        unshare) _arguments -C -s $_shtab_relet_queues_unshare_options ;;
      esac
  esac
}

_shtab_relet_routines() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->routines'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_routines_defaults_added )); then
    if (( ${_shtab_relet_routines_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_routines_options[(I)${(q)remainder}*]} +          ${_shtab_relet_routines_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_routines_options+=(': :_shtab_relet_routines_commands' '*::: :->routines')
    fi
    _shtab_relet_routines_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_routines_options

  case $state in
    routines)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_routines-$line[1]:"
      case $line[1] in
        backfill) _arguments -C -s $_shtab_relet_routines_backfill_options ;;
        delete) _arguments -C -s $_shtab_relet_routines_delete_options ;;
        disable) _arguments -C -s $_shtab_relet_routines_disable_options ;;
        enable) _arguments -C -s $_shtab_relet_routines_enable_options ;;
        history) _arguments -C -s $_shtab_relet_routines_history_options ;;
        list) _arguments -C -s $_shtab_relet_routines_list_options ;;
        ls) _arguments -C -s $_shtab_relet_routines_ls_options ;;
        pause) _arguments -C -s $_shtab_relet_routines_pause_options ;;
        resume) _arguments -C -s $_shtab_relet_routines_resume_options ;;
        show) _arguments -C -s $_shtab_relet_routines_show_options ;;
        trigger) _arguments -C -s $_shtab_relet_routines_trigger_options ;;
      esac
  esac
}

_shtab_relet_schedules() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->schedules'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_schedules_defaults_added )); then
    if (( ${_shtab_relet_schedules_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_schedules_options[(I)${(q)remainder}*]} +          ${_shtab_relet_schedules_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_schedules_options+=(': :_shtab_relet_schedules_commands' '*::: :->schedules')
    fi
    _shtab_relet_schedules_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_schedules_options

  case $state in
    schedules)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_schedules-$line[1]:"
      case $line[1] in
        backfill) _arguments -C -s $_shtab_relet_schedules_backfill_options ;;
        delete) _arguments -C -s $_shtab_relet_schedules_delete_options ;;
        disable) _arguments -C -s $_shtab_relet_schedules_disable_options ;;
        enable) _arguments -C -s $_shtab_relet_schedules_enable_options ;;
        history) _arguments -C -s $_shtab_relet_schedules_history_options ;;
        list) _arguments -C -s $_shtab_relet_schedules_list_options ;;
        ls) _arguments -C -s $_shtab_relet_schedules_ls_options ;;
        pause) _arguments -C -s $_shtab_relet_schedules_pause_options ;;
        resume) _arguments -C -s $_shtab_relet_schedules_resume_options ;;
        show) _arguments -C -s $_shtab_relet_schedules_show_options ;;
        trigger) _arguments -C -s $_shtab_relet_schedules_trigger_options ;;
        upsert) _arguments -C -s $_shtab_relet_schedules_upsert_options ;;
      esac
  esac
}

_shtab_relet_tokens() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->tokens'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_tokens_defaults_added )); then
    if (( ${_shtab_relet_tokens_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_tokens_options[(I)${(q)remainder}*]} +          ${_shtab_relet_tokens_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_tokens_options+=(': :_shtab_relet_tokens_commands' '*::: :->tokens')
    fi
    _shtab_relet_tokens_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_tokens_options

  case $state in
    tokens)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_tokens-$line[1]:"
      case $line[1] in
        add) _arguments -C -s $_shtab_relet_tokens_add_options ;;
        list) _arguments -C -s $_shtab_relet_tokens_list_options ;;
        ls) _arguments -C -s $_shtab_relet_tokens_ls_options ;;
        revoke) _arguments -C -s $_shtab_relet_tokens_revoke_options ;;
      esac
  esac
}

_shtab_relet_up() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->up'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_up_defaults_added )); then
    if (( ${_shtab_relet_up_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_up_options[(I)${(q)remainder}*]} +          ${_shtab_relet_up_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_up_options+=(': :_shtab_relet_up_commands' '*::: :->up')
    fi
    _shtab_relet_up_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_up_options

  case $state in
    up)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_up-$line[1]:"
      case $line[1] in
        delete) _arguments -C -s $_shtab_relet_up_delete_options ;;
        describe) _arguments -C -s $_shtab_relet_up_describe_options ;;
        flush) _arguments -C -s $_shtab_relet_up_flush_options ;;
        import) _arguments -C -s $_shtab_relet_up_import_options ;;
        logs) _arguments -C -s $_shtab_relet_up_logs_options ;;
        reload) _arguments -C -s $_shtab_relet_up_reload_options ;;
        restart) _arguments -C -s $_shtab_relet_up_restart_options ;;
        scale) _arguments -C -s $_shtab_relet_up_scale_options ;;
        start) _arguments -C -s $_shtab_relet_up_start_options ;;
        status) _arguments -C -s $_shtab_relet_up_status_options ;;
        stop) _arguments -C -s $_shtab_relet_up_stop_options ;;
        systemd) _arguments -C -s $_shtab_relet_up_systemd_options ;;
      esac
  esac
}

_shtab_relet_views() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->views'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_views_defaults_added )); then
    if (( ${_shtab_relet_views_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_views_options[(I)${(q)remainder}*]} +          ${_shtab_relet_views_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_views_options+=(': :_shtab_relet_views_commands' '*::: :->views')
    fi
    _shtab_relet_views_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_views_options

  case $state in
    views)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_views-$line[1]:"
      case $line[1] in
        list) _arguments -C -s $_shtab_relet_views_list_options ;;
        ls) _arguments -C -s $_shtab_relet_views_ls_options ;;
        rm) _arguments -C -s $_shtab_relet_views_rm_options ;;
        save) _arguments -C -s $_shtab_relet_views_save_options ;;
      esac
  esac
}

_shtab_relet_webhooks() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->webhooks'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_webhooks_defaults_added )); then
    if (( ${_shtab_relet_webhooks_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_webhooks_options[(I)${(q)remainder}*]} +          ${_shtab_relet_webhooks_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_webhooks_options+=(': :_shtab_relet_webhooks_commands' '*::: :->webhooks')
    fi
    _shtab_relet_webhooks_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_webhooks_options

  case $state in
    webhooks)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_webhooks-$line[1]:"
      case $line[1] in
        add) _arguments -C -s $_shtab_relet_webhooks_add_options ;;
        deliveries) _arguments -C -s $_shtab_relet_webhooks_deliveries_options ;;
        disable) _arguments -C -s $_shtab_relet_webhooks_disable_options ;;
        enable) _arguments -C -s $_shtab_relet_webhooks_enable_options ;;
        list) _arguments -C -s $_shtab_relet_webhooks_list_options ;;
        ls) _arguments -C -s $_shtab_relet_webhooks_ls_options ;;
        redeliver) _arguments -C -s $_shtab_relet_webhooks_redeliver_options ;;
        rm) _arguments -C -s $_shtab_relet_webhooks_rm_options ;;
        rotate) _arguments -C -s $_shtab_relet_webhooks_rotate_options ;;
        show) _arguments -C -s $_shtab_relet_webhooks_show_options ;;
        test) _arguments -C -s $_shtab_relet_webhooks_test_options ;;
      esac
  esac
}

_shtab_relet_workers() {
  local context state line curcontext="$curcontext" one_or_more='(*)' remainder='(-)*:' default='*::: :->workers'

  # Add default positional/remainder specs only if none exist, and only once per session
  if (( ! _shtab_relet_workers_defaults_added )); then
    if (( ${_shtab_relet_workers_options[(I)${(q)one_or_more}*]} +          ${_shtab_relet_workers_options[(I)${(q)remainder}*]} +          ${_shtab_relet_workers_options[(I)${(q)default}]} == 0 )); then
      _shtab_relet_workers_options+=(': :_shtab_relet_workers_commands' '*::: :->workers')
    fi
    _shtab_relet_workers_defaults_added=1
  fi
  _arguments -C -s $_shtab_relet_workers_options

  case $state in
    workers)
      words=($line[1] "${words[@]}")
      (( CURRENT += 1 ))
      curcontext="${curcontext%:*:*}:_shtab_relet_workers-$line[1]:"
      case $line[1] in
        drain) _arguments -C -s $_shtab_relet_workers_drain_options ;;
        list) _arguments -C -s $_shtab_relet_workers_list_options ;;
        ls) _arguments -C -s $_shtab_relet_workers_ls_options ;;
        promote) _arguments -C -s $_shtab_relet_workers_promote_options ;;
        stop) _arguments -C -s $_shtab_relet_workers_stop_options ;;
      esac
  esac
}



typeset -A opt_args

if [[ $zsh_eval_context[-1] == eval ]]; then
  # eval/source/. command, register function for later
  _shtab_relet_register() {
    # `compdef` is defined by `compinit`
    if (( $+functions[compdef] )); then
      compdef _shtab_relet -N relet
      # drop registration hook (avoid multiple `compdef` calls)
      add-zsh-hook -d precmd _shtab_relet_register
    fi
  }
  # register completer before next prompt
  autoload -Uz add-zsh-hook
  add-zsh-hook precmd _shtab_relet_register
else
  # autoload from fpath, call function directly
  _shtab_relet "$@"
fi
