"""Decide which jobs may start under limits, circuit breakers and customer pauses."""
