"""Generates the reference pages on settings, and the index of decisions.

    python -m tests.tools.reference_pages

tests/house/test_docs.py fails if a page is out of date. The prose of these pages is defined here
too. Also updates the marked tables of hand-written pages (`tests.tools.reference_tables`).
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from string import Template

from raftkv.config.cache_tables import CACHE_KEYS
from raftkv.config.loader import MEMBER_KEYS, MISSING, SECTIONS, SETTINGS
from raftkv.config.run_time import CHANGEABLE, Scope
from tests.support.repo import ROOT
from tests.tools.reference_tables import MARKED, table, with_tables

DOCS = ROOT / "docs"

# The settings that people choose. All others are on the page of advanced settings.
COMMON = (
    "node.id", "node.data_dir", "listen.client", "listen.client_tls", "listen.peer", "listen.admin",
    "limits.maxmemory", "limits.value_bytes_max", "limits.clients_max", "durability.sync",
    "reads.level", "writes.on_follower", "notifications.durable_pubsub",
    "timing.election_timeout_ms", "security.peer_secret_file", "security.password_file",
    "security.data_key_file", "tls.cert_file", "tls.key_file", "tls.ca_file", "tls.peers",
    "log.level",
)  # fmt: skip

CONFIG_PAGE = """\
# Configuration

<!-- Written by `python -m tests.tools.reference_pages` from raftkv/config/schema.py. -->

A node reads one TOML file, which `raftkv init` writes; `cluster-configs/` has examples.
[Advanced settings](advanced-settings.md) lists all settings that are not on this page.

## Common settings

In the file, `limits.maxmemory` is the key `maxmemory` under `[limits]`. The `listen` addresses are
those to bind, and may differ from the advertised ones in `[[members]]`.

$common
## [[members]]

List the same 1 to 15 initial members on every node. The cluster itself stores later changes of its
members.

$members
## Sources and syntax

Settings come from these sources, in order of precedence:

1. the flag `--set section.key=value`;
2. the environment variable `RAFTKV_<SECTION>_<KEY>`, such as `RAFTKV_TIMING_HEARTBEAT_MS=100`;
3. the file;
4. the default.

Sizes and times may have a unit, in quotes in a file: `maxmemory = "100mb"`. As in Redis, `kb`, `mb`
and `gb` are powers of 1024, and `k`, `m` and `g` of 1000; `KiB` and `Mi` work too. Times take `ms`,
`s`, `min`, `h` and `d`.

In flags and variables, write a pair as `300,600`, and members as in TOML:
`RAFTKV_MEMBERS='[{id = "n1", client = "host:7001", peer = "host:7101"}]'`.

Write IPv6 addresses as `[::1]:7001`. The `listen` address `*:7001` binds all addresses of the
machine, in IPv4 and IPv6. Relative paths start at the working directory.

`raftkv config check FILE` finds invalid settings without starting the node. If clients must use
TLS, you must also set `tls.peers` and `tls.admin` explicitly, unless those ports are on loopback.

## Change a setting at run time

`CONFIG SET` changes the settings [listed below](#names-for-config-set). The other settings of the
file need a restart.

| scope | holds for | survives a restart | to undo it |
|---|---|---|---|
| node | the node that gets the command | no | set the configured value again |
| cluster | all nodes, whatever their files say | yes; also in backups | `RAFT CONFIG RESET name` |

```
CONFIG SET maxmemory 2gb loglevel debug
RAFT SETTINGS maxmemory
RAFT CONFIG RESET maxmemory
```

* `CONFIG SET` needs the `@admin` permission. It changes all of its values or none, and never
  rewrites the file.
* A value that you set for the cluster overrides later changes in the files, until you reset it.
* `RAFT SETTINGS` shows each setting's value, its scope, and where the value comes from.
* `client-output-buffer-limit` can change only the class `pubsub`, as in `"pubsub 32mb 0 0"`.
* `latency-monitor-threshold`, `slowlog-log-slower-than`, `slowlog-max-len` and `tcp-keepalive` work
  as in Redis. Their scope is the node, and the file has no setting for them.

### Names for CONFIG SET

Most names are keys of `[limits]`, with hyphens for underscores. For the other names, the setting is
in parentheses.

$names"""

ADVANCED_PAGE = """\
# Advanced settings

<!-- Written by `python -m tests.tools.reference_pages` from raftkv/config/schema.py. -->

[Configuration](config.md) has the common settings, and explains how to set and change any setting.
$sections
## [[caches]]

These tables are the first [cache rules](../howto/cache.md) of a cluster that never had any. Put the
same tables into every node's file. Afterwards, only `raftkv cache` changes the rules.

$caches
## Limits that depend on each other

Some limits must be larger than others. For example, a request must hold the largest key and value.
Limits that you do not set adapt, so raising `limits.value_bytes_max` alone allows larger values. If
two limits that you set conflict, `raftkv config check` says which one to change.
"""

DECISIONS_HEAD = """\
# Architecture decision records

<!-- Written by `python -m tests.tools.reference_pages` from the names of the pages. -->

Each record covers one decision that would be expensive to reverse: its reasons, its price and the
rejected alternatives. All are in force; a superseded one is deleted. Write a new record only for a
format or a guarantee; other reasons belong in the module's docstring.
"""
DECISION_SUBJECTS = (
    "Consensus", "Time", "Storage", "Store", "Server", "Security", "Performance",
    "Clients and tools",
)  # fmt: skip


def shown(value: object) -> str:
    """Format a default as it would appear in the config file."""
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    if value is MISSING:
        return "required"
    if value is None:
        return "unset"
    if isinstance(value, str):
        return f'`"{value}"`'
    return f"`{list(value)}`" if isinstance(value, tuple) else f"`{value}`"


def at_run_time(scope: Scope) -> str:
    """List the names that CONFIG SET takes, with the setting's key if that is spelled otherwise."""
    names = []
    for name, one in CHANGEABLE.items():
        if one.scope is scope and one.key:
            is_alike = one.key == f"limits.{name.replace('-', '_')}"
            names.append(f"`{name}`" if is_alike else f"`{name}` (`{one.key}`)")
    return ", ".join(names)


def settings_table(keys: Iterable[str], prefix: str = "") -> str:
    """Describe settings, with `prefix` removed from their keys."""
    named = {key.removeprefix(prefix): SETTINGS[key] for key in keys}
    rows = [
        (f"`{name}`", shown(one.default), one.kind.allowed, one.kind.meaning)
        for name, one in named.items()
    ]
    return table(("key", "default", "allowed", "meaning"), rows)


def config_page() -> str:
    """Return docs/reference/config.md."""
    members = [(f"`{name}`", kind.allowed, kind.meaning) for name, kind in MEMBER_KEYS.items()]
    return Template(CONFIG_PAGE).substitute(
        common=settings_table(COMMON),
        members=table(("key", "allowed", "meaning"), members),
        names="".join(f"* For the {one.name.lower()}: {at_run_time(one)}.\n" for one in Scope),
    )


def advanced_page() -> str:
    """Return docs/reference/advanced-settings.md."""
    sections = ""
    for section, values_type in SECTIONS.items():
        prefix = f"{section}."
        keys = [key for key in SETTINGS if key.startswith(prefix)]
        text = (inspect.getdoc(values_type) or "").splitlines()[0].partition(": ")[2]
        if common := ", ".join(f"`{key.removeprefix(prefix)}`" for key in keys if key in COMMON):
            text += f" See [the common settings](config.md#common-settings) for {common}."
        sections += f"\n## [{section}]\n\n{text[0].upper()}{text[1:]}\n"
        if advanced := [key for key in keys if key not in COMMON]:
            sections += f"\n{settings_table(advanced, prefix)}"
    caches = [(f"`{name}`", *one) for name, one in CACHE_KEYS.items()]
    return Template(ADVANCED_PAGE).substitute(
        sections=sections, caches=table(("key", "allowed", "meaning"), caches)
    )


def decisions_page() -> str:
    """Return docs/adr/README.md."""
    links: dict[str, list[str]] = {subject: [] for subject in DECISION_SUBJECTS}
    for path in sorted((DOCS / "adr").glob("[0-9]*.md")):
        subject = path.read_text(encoding="utf-8").partition("Subject: ")[2].partition(".")[0]
        links[subject].append(f"[{path.stem.lstrip('0').replace('-', ' ')}]({path.name})")
    sections = (
        f"\n## {subject}\n\n" + ",\n".join(found) + "\n" for subject, found in links.items()
    )
    return DECISIONS_HEAD + "".join(sections)


def marked_page(path: Path) -> str:
    """Return a hand-written page with its generated tables up to date."""
    return with_tables(path.read_text(encoding="utf-8"))


PAGES: dict[str, Callable[[], str]] = {
    "reference/config.md": config_page,
    "reference/advanced-settings.md": advanced_page,
    "adr/README.md": decisions_page,
    **{
        str(path.relative_to(DOCS)): partial(marked_page, path)
        for path in DOCS.rglob("*.md")
        if MARKED.search(path.read_text(encoding="utf-8"))
    },
}


def main() -> None:
    """Write every page."""
    for name, make in PAGES.items():
        (DOCS / name).write_text(make(), encoding="utf-8")


if __name__ == "__main__":
    main()
