"""The command `raftkv`: its name, its subcommands and how their failures end.

Owns the list of subcommands with their one-line helps and the exit codes. Each
subcommand lives in a module that is imported when it is called, so that
`raftkv get` does not pay for the server and `raftkv --version` pays for nothing.

Exit codes: 0 done, 1 definite failure, 2 usage or bad config, 5 outcome
unknown; of nodes also 3 damaged data, 4 port or directory in use, 6 disk failed,
7 refused by the cluster.
"""

from __future__ import annotations

import importlib
from typing import Any

import click

from raftkv import __version__

# Name -> module and attribute, section of the help, one line of help.
_COMMANDS: dict[str, tuple[str, str, str]] = {
    "up": ("commands.up_down:up", "Local cluster", "Start a cluster on this machine."),
    "down": ("commands.up_down:down", "Local cluster", "Stop the cluster that `up` started."),
    "lab": (
        "commands.lab:lab",
        "Local cluster",
        "Break a throw-away cluster and see how it answers.",
    ),
    "start": ("commands.node:start", "Nodes", "Run one node in the foreground."),
    "init": ("commands.node:init", "Nodes", "Write the config files of a new cluster."),
    "certs": ("commands.certs:certs", "Nodes", "Make a CA and certificates for the nodes."),
    "data-key": (
        "commands.data_keys:data_key",
        "Nodes",
        "Make and change the keys of encrypted data.",
    ),
    "wal": ("commands.wal:wal", "Nodes", "Skip a log entry that stops every node."),
    "acl": ("commands.acl:acl", "Nodes", "Restore access when nobody can log in."),
    "config": ("commands.node:config", "Nodes", "Check or show the settings of a node."),
    "status": (
        "commands.cluster:status",
        "Cluster",
        "Show the role, term, log and lag of each node.",
    ),
    "member": ("commands.cluster:member", "Cluster", "List and change the members."),
    "transfer": ("commands.cluster:transfer", "Cluster", "Hand leadership over to another node."),
    "info": ("commands.cluster:info", "Cluster", "Show what a node reports about itself (INFO)."),
    "ping": ("commands.cluster:ping", "Cluster", "Check whether the cluster answers."),
    "export": ("commands.export_import:export", "Cluster", "Write all keys to a file."),
    "import": ("commands.export_import:import_", "Cluster", "Load keys from a file or a Redis."),
    "bench": ("commands.bench:bench", "Cluster", "Measure throughput and latency."),
    "get": ("commands.data:get", "Data", "Print the value of a key."),
    "set": ("commands.data:set_", "Data", "Set a key."),
    "del": ("commands.data:del_", "Data", "Delete keys."),
    "exists": ("commands.data:exists", "Data", "Count the keys that exist."),
    "mget": ("commands.data:mget", "Data", "Print the values of several keys."),
    "mset": ("commands.data:mset", "Data", "Set several keys at once."),
    "getdel": ("commands.data:getdel", "Data", "Print the value of a key and delete it."),
    "append": ("commands.data:append", "Data", "Append to a value."),
    "strlen": ("commands.data:strlen", "Data", "Print the size of a value."),
    "getrange": ("commands.data:getrange", "Data", "Print part of a value."),
    "setrange": ("commands.data:setrange", "Data", "Overwrite part of a value."),
    "incr": ("commands.data:incr", "Data", "Add one to a number."),
    "decr": ("commands.data:decr", "Data", "Subtract one from a number."),
    "incrby": ("commands.data:incrby", "Data", "Add to a number."),
    "decrby": ("commands.data:decrby", "Data", "Subtract from a number."),
    "incrbyfloat": ("commands.data:incrbyfloat", "Data", "Add to a decimal number."),
    "expire": ("commands.keys:expire", "Data", "Let a key expire after some seconds."),
    "pexpire": ("commands.keys:pexpire", "Data", "Let a key expire after some milliseconds."),
    "ttl": ("commands.keys:ttl", "Data", "Print the seconds until a key expires."),
    "pttl": ("commands.keys:pttl", "Data", "Print the milliseconds until a key expires."),
    "persist": ("commands.keys:persist", "Data", "Remove the expiry of a key."),
    "type": ("commands.keys:type_", "Data", "Print the type of a key."),
    "scan": ("commands.keys:scan", "Data", "Print all keys, page by page."),
    "keys": ("commands.keys:keys", "Data", "Print all matching keys, as of one moment."),
    "range": ("commands.keys:range_", "Data", "Print keys in order, as of one revision."),
    "rename": ("commands.keys:rename", "Data", "Rename a key."),
    "copy": ("commands.keys:copy", "Data", "Copy a key."),
    "dbsize": ("commands.keys:dbsize", "Data", "Print the number of keys."),
    "flushall": ("commands.keys:flushall", "Data", "Delete all keys."),
    "watch": ("commands.watch:watch", "Data", "Print changes to a key or a prefix as they happen."),
    "lease": ("commands.leases:lease", "Data", "Grant, renew, revoke and list leases."),
    "lock": ("commands.leases:lock", "Data", "Run a command while holding a lock."),
    "exec": ("commands.data:exec_", "Data", "Send any command."),
    "cli": (
        "commands.repl:cli",
        "Shell",
        "Enter commands at a prompt, with completion and history.",
    ),
    "completion": (
        "commands.completion:completion",
        "Shell",
        "Print the completion script for a shell.",
    ),
}


class LazyGroup(click.Group):
    """A group whose subcommands are imported when they are called."""

    def list_commands(self, context: click.Context) -> list[str]:
        """Return the names in the order of the help."""
        return list(_COMMANDS)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        """Import a subcommand."""
        if name not in _COMMANDS:
            return None
        module_name, _, attribute = _COMMANDS[name][0].partition(":")
        try:
            module = importlib.import_module(f"raftkv.cli.{module_name}")
        except KeyboardInterrupt:
            raise click.ClickException("interrupted; nothing was done") from None
        command: click.Command = getattr(module, attribute)
        return command

    def resolve_command(
        self, context: click.Context, arguments: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand; for an unknown one, say what is near."""
        try:
            return super().resolve_command(context, arguments)
        except click.UsageError as error:
            import difflib  # only for a mistake

            near = difflib.get_close_matches(arguments[0], _COMMANDS, n=1)
            advice = f" Did you mean {near[0]!r}?" if near else ""
            advice += " `raftkv exec` sends any command of Redis."
            raise click.UsageError(f"No such command {arguments[0]!r}.{advice}", context) from error

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands without importing them."""
        sections = dict.fromkeys(section for _, section, _ in _COMMANDS.values())
        for wanted in sections:
            rows = [
                (name, line) for name, (_, section, line) in _COMMANDS.items() if section == wanted
            ]
            with formatter.section(wanted):
                formatter.write_dl(rows, col_max=14)


@click.group(
    cls=LazyGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option("--nodes", "-n", metavar="HOST:PORT,...", help="Some nodes; or set RAFTKV_NODES.")
@click.option("--json", is_flag=True, help="Write JSON, one value per line.")
@click.option("--deadline", metavar="SECONDS", help="Give up after this time.")
@click.option("--tls", is_flag=True, help="Connect over TLS, as to rediss://HOST:PORT.")
@click.option("--cacert", metavar="FILE", help="CAs to trust; or set RAFTKV_CACERT.")
@click.option("--cert", metavar="FILE", help="Certificate to show; or set RAFTKV_CERT.")
@click.option("--key", metavar="FILE", help="Its key; or set RAFTKV_KEY.")
@click.option("--user", metavar="NAME", help="Who logs in; or set RAFTKV_USER.")
@click.option("--password-file", metavar="FILE", help="The password; or set RAFTKV_PASSWORD.")
@click.version_option(__version__, prog_name="raftkv", message="%(prog)s %(version)s")
@click.pass_context
def command(context: click.Context, /, **shared: Any) -> None:
    """A replicated key-value store on Raft that speaks the Redis protocol.

    Start a cluster on this machine with `raftkv up`, then try `raftkv set greeting hello`.
    Commands that talk to a cluster take these options before or after their name.
    """
    given = {name.replace("_", "-"): value for name, value in shared.items() if value}
    if given and context.invoked_subcommand is not None:
        group = context.command
        assert isinstance(group, click.Group)
        chosen = group.get_command(context, context.invoked_subcommand)
        if chosen is not None and not _talks_to_a_cluster(chosen, context):
            name = f"raftkv {context.invoked_subcommand}"
            raise click.UsageError(f"{name} takes no --{next(iter(given))}.")
    # Read by cli.options, where a command was not given the same option itself.
    context.obj = given


def _talks_to_a_cluster(command: click.Command, context: click.Context) -> bool:
    if isinstance(command, click.Group):
        inner = [command.get_command(context, name) for name in command.list_commands(context)]
        return any(one is not None and _talks_to_a_cluster(one, context) for one in inner)
    return any(getattr(one, "envvar", None) == "RAFTKV_NODES" for one in command.params)


def main() -> None:
    """Run the command line; the entry point of the package."""
    command(prog_name="raftkv")
