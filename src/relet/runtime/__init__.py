"""What a process has, whatever it does: time, ids, events, log lines, and locks that survive a fork."""
