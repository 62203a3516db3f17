"""Streams and consumer groups: the value type and its commands.

Consumer groups follow Redis 7.4. Consumers and pending entries store log timestamps. Idle time is
measured at the log entry's timestamp or, for a read that bypasses the log, at the current time.

In operands, an id takes two numbers: milliseconds and sequence number.
"""
