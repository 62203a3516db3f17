"""Access to the operating system and the interpreter: files, threads, DNS and signals."""
