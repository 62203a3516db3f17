"""I/O-free logic of locks, elections, semaphores, barriers and queues.

`client._async.recipes` wraps it in one class per recipe.
"""
