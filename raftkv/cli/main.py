"""Entry point of the `raftkv` command, and the list of its subcommands.

A subcommand's module is imported only when it is called, so `raftkv get` does not load the server
and `raftkv --version` loads no subcommand.

Exit codes: 0 success, 1 definite failure, 2 usage error or invalid config, 5 outcome unknown. Nodes
also use 3 damaged data, 4 port or directory in use, 6 disk failure, 7 rejected by the cluster.
"""

from __future__ import annotations

import importlib
import sys
from itertools import pairwise, takewhile
from typing import Any

import click

from raftkv import __version__

# Commands with a line of their own in --help: section -> name -> ("module:attribute", summary).
_SUMMARIZED = {
    "Getting started": {
        "up": ("commands.local.up_down:up", "Start a cluster on this machine."),
        "set": ("commands.data.strings:set_", "Set a key."),
        "get": ("commands.data.strings:get", "Print the value of a key."),
        "cli": ("commands.repl:cli", "Enter commands at a prompt, as in redis-cli."),
        "status": ("commands.cluster.status:status", "Show the role, term and lag of each node."),
        "lab": ("commands.local.lab:lab", "Inject faults into a temporary cluster."),
        "down": ("commands.local.up_down:down", "Stop the cluster that `up` started."),
        "help": ("commands.help:help_", "Explain a command of raftkv or of Redis."),
    },
    "Production": {
        "init": ("commands.nodes.node:init", "Write the config files of a new cluster."),
        "install": ("install.command:install", "Run a node, gateway or backups as a service."),
        "start": ("commands.nodes.node:start", "Run one node in the foreground."),
        "gateway": ("commands.gateway:gateway", "Give clients one address that survives any node."),
        "import": ("commands.migrate.import_:import_", "Load keys from a file or from Redis."),
        "health": ("commands.cluster.health:health", "Check that the cluster takes writes."),
        "top": ("top.command:top", "Show the busiest clients and the hottest keys."),
        "member": ("commands.cluster.member:member", "List and change the members."),
        "backup": ("commands.backups.backup:backup", "Take, check and inspect backups."),
        "restore": ("commands.restore.command:restore", "Restore a backup, or a past moment."),
    },
}
# Commands that --help only names: subject -> name -> "module:attribute".
_FOLDED = {
    "Setup": {
        "config": "commands.nodes.node:config",
        "certs": "commands.nodes.certs:certs",
        "data-key": "commands.nodes.data_keys:data_key",
        "pin": "commands.nodes.pin:pin",
        "completion": "commands.help:completion",
    },
    "Cluster": {
        "transfer": "commands.cluster.status:transfer",
        "cache": "commands.cluster.cache:cache",
        "busy": "commands.cluster.busy:busy",
        "info": "commands.cluster.status:info",
        "ping": "commands.cluster.status:ping",
        "export": "commands.migrate.export:export",
        "switch": "commands.migrate.switch:switch",
        "bench": "commands.cluster.bench:bench",
    },
    "Repair": {
        "recover": "commands.repair.recover:recover",
        "wal": "commands.repair.wal:wal",
        "acl": "commands.repair.acl:acl",
    },
    "Data": {
        "range": "commands.data.keys:range_",
        "watch": "commands.data.watch:watch",
        "lease": "commands.data.leases:lease",
        "lock": "commands.data.leases:lock",
        "exec": "commands.data.strings:exec_",
    },
    "As in Redis": {
        "del": "commands.data.strings:del_",
        "exists": "commands.data.strings:exists",
        "mget": "commands.data.strings:mget",
        "mset": "commands.data.strings:mset",
        "getdel": "commands.data.strings:getdel",
        "append": "commands.data.strings:append",
        "strlen": "commands.data.strings:strlen",
        "getrange": "commands.data.strings:getrange",
        "setrange": "commands.data.strings:setrange",
        "incr": "commands.data.strings:incr",
        "decr": "commands.data.strings:decr",
        "incrby": "commands.data.strings:incrby",
        "decrby": "commands.data.strings:decrby",
        "incrbyfloat": "commands.data.strings:incrbyfloat",
        "expire": "commands.data.keys:expire",
        "pexpire": "commands.data.keys:pexpire",
        "ttl": "commands.data.keys:ttl",
        "pttl": "commands.data.keys:pttl",
        "persist": "commands.data.keys:persist",
        "type": "commands.data.keys:type_",
        "scan": "commands.data.keys:scan",
        "keys": "commands.data.keys:keys",
        "rename": "commands.data.keys:rename",
        "copy": "commands.data.keys:copy",
        "dbsize": "commands.data.keys:dbsize",
        "flushall": "commands.data.keys:flushall",
    },
}
_COMMANDS = {name: place for group in _SUMMARIZED.values() for name, (place, _) in group.items()}
_COMMANDS |= {name: place for group in _FOLDED.values() for name, place in group.items()}
# Destructive Redis commands, which are sent only with an explicit `raftkv exec`.
_ONLY_BY_EXEC = ("FLUSHALL", "FLUSHDB", "SHUTDOWN", "SWAPDB")
# What other programs call a command, where a similar spelling would be the wrong advice.
_SYNONYMS = {
    "stop": "down", "kill": "down", "run": "start", "serve": "start", "server": "start",
    "put": "set", "delete": "del", "remove": "del", "rm": "del", "list": "scan", "ls": "scan",
    "shell": "cli", "repl": "cli", "version": "--version",
}  # fmt: skip


class LazyGroup(click.Group):
    """A Click group that imports each subcommand only when it is called."""

    def list_commands(self, context: click.Context) -> list[str]:
        """Return the subcommand names in the order that --help lists them."""
        return list(_COMMANDS)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        if name not in _COMMANDS:
            return None
        module_name, _, attribute = _COMMANDS[name].partition(":")
        try:
            module = importlib.import_module(f"raftkv.cli.{module_name}")
        except KeyboardInterrupt:
            raise click.ClickException("interrupted; nothing was done") from None
        command: click.Command = getattr(module, attribute)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read `-h HOST` before the subcommand as redis-cli does."""
        with_value = {
            name
            for option in self.params
            if isinstance(option, click.Option) and not option.is_flag
            for name in option.opts
        }
        args, at = list(args), 0
        while at + 1 < len(args) and args[at].startswith("-"):
            asks_for_help = at + 2 == len(args) and args[-1] in _COMMANDS
            if args[at] == "-h" and not (asks_for_help or args[at + 1].startswith("-")):
                args[at] = "--host"
            at += 2 if args[at] in with_value else 1
        return super().parse_args(ctx, args)

    def resolve_command(
        self, context: click.Context, arguments: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand, pass a Redis command to `exec`, or suggest a similar name."""
        name = arguments[0]
        pairs = pairwise(takewhile("--".__ne__, arguments))
        has_host = any(one == "-h" and not after.startswith("-") for one, after in pairs)
        if has_host and not context.resilient_parsing:
            raise click.UsageError(
                "Write -h HOST before the command, or -- before an argument -h.", context
            )
        if name in _COMMANDS or name.startswith("-") or context.resilient_parsing:
            return super().resolve_command(context, arguments)
        # Imported only here, for a faster start.
        import difflib

        from raftkv.kv.catalog.table import ROWS

        of_redis = [row.name.lower() for row in ROWS if "|" not in row.name]
        if name.upper() in _ONLY_BY_EXEC:
            raise click.UsageError(f"To send {name.upper()}, write `raftkv exec {name}`.", context)
        if name.lower() in of_redis:
            return name, self.get_command(context, "exec"), arguments
        near = [_SYNONYMS[name.lower()]] if name.lower() in _SYNONYMS else []
        near = near or difflib.get_close_matches(name.lower(), _COMMANDS, n=1, cutoff=0.75)
        near = near or difflib.get_close_matches(name.lower(), of_redis, n=1, cutoff=0.75)
        advice = f"Did you mean {near[0]!r}?" if near else "`raftkv help` lists the commands."
        raise click.UsageError(f"No such command {name!r}. {advice}", context)

    def format_options(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the subcommands without importing them, and then the options."""
        for section, group in _SUMMARIZED.items():
            with formatter.section(section):
                formatter.write_dl([(name, summary) for name, (_, summary) in group.items()])
        with formatter.section("More commands (see `raftkv help COMMAND`)"):
            formatter.write_dl([(f"{key}:", ", ".join(names)) for key, names in _FOLDED.items()])
        click.Command.format_options(self, context, formatter)


def _show_version(context: click.Context, _: click.Parameter, wanted: bool) -> None:
    if not wanted or context.resilient_parsing:
        return
    from raftkv.types.build import BUILD, IS_COMPILED  # imported lazily: --help needs no types

    # Scripts written for the pure build may take the last word for the version.
    suffix = f" ({BUILD})" if IS_COMPILED or sys.stdout.isatty() else ""
    click.echo(f"raftkv {__version__}{suffix}")
    context.exit()


@click.group(
    cls=LazyGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option("--nodes", "-n", metavar="HOST:PORT,...", help="Nodes to contact (RAFTKV_NODES).")
@click.option("--host", metavar="HOST", help="One node to contact, instead of --nodes.")
@click.option("--port", "-p", metavar="PORT", help="Port of that node.")
@click.option("--json", is_flag=True, help="Write JSON, one value per line.")
@click.option("--deadline", metavar="SECONDS", help="Give up after this time.")
@click.option("--tls", is_flag=True, help="Connect over TLS; implied by rediss:// URLs.")
@click.option("--cacert", metavar="FILE", help="CA certificates to trust (RAFTKV_CACERT).")
@click.option("--cert", metavar="FILE", help="Client certificate (RAFTKV_CERT).")
@click.option("--key", metavar="FILE", help="Private key for --cert (RAFTKV_KEY).")
@click.option("--user", metavar="NAME", help="User to log in as (RAFTKV_USER).")
@click.option("--password-file", metavar="FILE", help="Password file; or set RAFTKV_PASSWORD.")
@click.option("--profile", metavar="FILE", help="File with nodes and login (RAFTKV_PROFILE).")
@click.option("--cluster-id", metavar="ID", help="Talk only to the cluster with this id.")
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=_show_version,
              help="Show the version and the build, and exit.")  # fmt: skip
@click.pass_context
def command(context: click.Context, /, **shared: Any) -> None:
    """A Raft-replicated key-value store that speaks the Redis protocol.

    Start a cluster on this machine with `raftkv up`, then try `raftkv set greeting hello`. Commands
    that talk to a cluster accept the options below before or after their name. Other Redis
    commands work too: `raftkv hset user:7 name ada`.
    """
    given = {name.replace("_", "-"): value for name, value in shared.items() if value}
    for option in ("cluster-id", "cacert", "cert", "key"):
        if shared[option.replace("-", "_")] == "":
            # An unset shell variable must not turn a check off.
            raise click.UsageError(f"--{option} must not be empty.")
    if given and context.invoked_subcommand is not None:
        group = context.command
        assert isinstance(group, click.Group)
        chosen = group.get_command(context, context.invoked_subcommand)
        if chosen is not None and not _talks_to_a_cluster(chosen, context):
            name = f"raftkv {context.invoked_subcommand}"
            raise click.UsageError(f"{name} does not accept --{next(iter(given))}.")
    # cli.options uses these for options that the subcommand was not given itself.
    context.obj = given


def _talks_to_a_cluster(command: click.Command, context: click.Context) -> bool:
    if isinstance(command, click.Group):
        inner = [command.get_command(context, name) for name in command.list_commands(context)]
        return any(one is not None and _talks_to_a_cluster(one, context) for one in inner)
    return any(getattr(one, "envvar", None) == "RAFTKV_NODES" for one in command.params)


def main() -> None:
    """Run the command line; the entry point of the package."""
    command(prog_name="raftkv")
