"""Access to the operating system and the interpreter: files, memory, threads, DNS and signals."""
