"""Options shared by all commands that talk to a cluster.

`target_options` adds `--nodes`, `--json`, `--deadline` and the TLS and login options, passes the
command a `Target`, and converts errors to exit codes. Options override the environment, which
overrides the profile.

The password comes from a file, from RAFTKV_PASSWORD or from a prompt, because other users of the
machine can see command-line arguments.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from typing import Any

import click

from raftkv.cli import profile as profiles
from raftkv.cli import terminal
from raftkv.cli.profile import Profile
from raftkv.cli.target import Access, Target
from raftkv.client.protocol import (
    LONE_WORD,
    credentials_in,
    parse_addresses,
    parse_database,
    parse_parameters,
    uses_tls_urls,
)
from raftkv.client.retry_policy import DEADLINE_S_DEFAULT
from raftkv.errors import ConfigError, IndefiniteError, RaftKvError
from raftkv.types.cluster_ids import parse_cluster_id

__all__ = [
    "NODES_DEFAULT",
    "Access",
    "Target",
    "ValueCommand",
    "data_options",
    "offline_if",
    "target_options",
]

NODES_DEFAULT = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
_HOST_DEFAULT, _PORT_DEFAULT = "127.0.0.1", 7001
# Context key under which `_read_nodes` stores the nodes as they were given, with their URLs.
_URLS = "raftkv.urls"
_PASSWORD = "RAFTKV_PASSWORD"
_NEGATIVE = re.compile(r"-(\d|\.\d|inf)", re.IGNORECASE)
# -n with an address in the same word.
_ATTACHED_NODES = re.compile(r"-n(.*[:.]|localhost$)")
_HYPHEN_ADVICE = "Write -- before arguments that begin with a hyphen."


class ValueCommand(click.Command):
    """A command whose arguments may begin with a hyphen, as -5 does.

    Click would search such a word for short options, and find -n in -inf. So the words are sorted
    here, and Click gets the arguments after `--`.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Treat negative numbers, and options that the command ignores, as arguments."""
        is_lenient = ctx.ignore_unknown_options or any(_NEGATIVE.match(one) for one in args)
        known = {
            name: not option.is_flag
            for option in self.get_params(ctx)
            if isinstance(option, click.Option)
            for name in (*option.opts, *option.secondary_opts)
        }
        options: list[str] = []
        words: list[str] = []
        rest = iter(args)
        for one in rest:
            name = one.partition("=")[0] if one.startswith("--") else one
            if one == "--":
                words += rest
            elif one == "-" or not one.startswith("-") or self.is_argument(ctx, name, words):
                words.append(one)
            elif name in known or _ATTACHED_NODES.match(one):
                options.append(one)
                if known.get(one):
                    options += islice(rest, 1)
            elif is_lenient:
                words.append(one)
            elif not ctx.resilient_parsing:
                raise click.UsageError(f"No such option: {name}. {_HYPHEN_ADVICE}", ctx)
        # The first word may be the name of a Redis command that was typed as a subcommand.
        if "-h" in options and words not in ([], [ctx.info_name]) and not ctx.resilient_parsing:
            raise click.UsageError(f"-h shows the help only by itself. {_HYPHEN_ADVICE}", ctx)
        lacks_value = bool(options) and options[-1] == args[-1] and known.get(args[-1], False)
        return super().parse_args(ctx, options if lacks_value else [*options, "--", *words])

    def is_argument(self, ctx: click.Context, name: str, before: list[str]) -> bool:
        """Whether the name of an option is an argument after the arguments `before`."""
        return False


def _read_nodes(
    context: click.Context, parameter: click.Parameter, value: str, *, allows_database: bool
) -> tuple[str, ...]:
    try:
        uses_tls_urls(value)
        credentials_in(value)
        parse_parameters(value)
        context.meta[_URLS] = value
        addresses = parse_addresses(value, allows_database=allows_database)
        if allows_database:
            parse_database(value)
        return addresses
    except ValueError as error:
        raise click.BadParameter(str(error), context, parameter) from None


def _read_cluster_id(
    context: click.Context, parameter: click.Parameter, value: str | None
) -> str | None:
    try:
        return None if value is None else parse_cluster_id(value)
    except ValueError as error:
        raise click.BadParameter(str(error), context, parameter) from None


def _tls_file(option: str, value: str | None) -> str | None:
    path: str | None = _with_global_option(option, value)
    if path == "":
        # An unset shell variable must not turn TLS off.
        raise click.UsageError(f"--{option} must not be empty.")
    return path


def _addresses(nodes: tuple[str, ...], host: str | None, port: int | None) -> tuple[str, ...]:
    """Return the addresses from --host and --port if one is given, or else from --nodes."""
    host, port = _with_global_option("host", host), _with_global_option("port", port)
    if host is None and port is None:
        addresses: tuple[str, ...] = _with_global_option("nodes", nodes)
        return addresses
    context = click.get_current_context()
    is_given = context.get_parameter_source("nodes") is click.core.ParameterSource.COMMANDLINE
    if is_given or "nodes" in (context.find_root().obj or {}):
        raise click.UsageError("Give either --nodes, or --host and --port.")
    host = (host or _HOST_DEFAULT).strip("[]")
    if host.count(":") == 1 or any(char in host for char in "/@,") or not host.strip():
        raise click.UsageError("--host takes one name or IP address; use --nodes for HOST:PORT.")
    address = f"[{host}]" if ":" in host else host
    context.meta[_URLS] = address = f"{address}:{port or _PORT_DEFAULT}"
    return (address,)


def _on_command_line(option: str) -> bool:
    """Whether an option was typed, before or after the subcommand."""
    context = click.get_current_context()
    source = context.get_parameter_source(option)
    return source is click.core.ParameterSource.COMMANDLINE or option in (
        context.find_root().obj or {}
    )


def _source_of_nodes() -> str:
    """Return the option or variable that names the nodes; empty if there is none."""
    if typed := next(filter(_on_command_line, ("nodes", "host", "port")), None):
        return f"--{typed}"
    source = click.get_current_context().get_parameter_source("nodes")
    return "RAFTKV_NODES" if source is click.core.ParameterSource.ENVIRONMENT else ""


def _profile(named: str | None, addresses: tuple[str, ...], source: str) -> tuple[Profile, str]:
    """Return the profile that applies, which may be empty, and why one that exists does not.

    Args:
        named: The value of --profile or of its variable.
        addresses: The nodes according to the options and the environment.
        source: See `_source_of_nodes`.
    """
    if named == "":
        # An unset shell variable must not select the default profile.
        raise click.UsageError(f"--profile must name a file or be `{profiles.NONE}`, got ''.")
    path = None if named == profiles.NONE else named or profiles.default_path()
    if path is None:
        return Profile(), ""
    if not named and not source and (directory := profiles.running_local_cluster()):
        if profiles.is_pinned(path):
            raise click.ClickException(
                f"two clusters could be meant: give `--profile {path}` for the pinned one, or "
                f"`--profile {profiles.NONE}` for that of `raftkv up` in {directory}"
            )
        terminal.echo_warning(f"using the cluster of `raftkv up` in {directory}, not {path}")
        return Profile(), ""
    try:
        profile = profiles.read_profile(path)
    except ConfigError as error:
        if named or not source:
            raise click.UsageError(str(error)) from None
        terminal.echo_warning(f"the profile is ignored: {error.problems[0]}")
        return Profile(), ""
    foreign = profile.foreign(addresses) if source else []
    if not foreign:
        return profile, ""
    if not _on_command_line("profile"):
        if profile.cluster_id:
            terminal.echo_warning(f"{path} does not list {foreign[0]}, so its pin does not apply")
        return Profile(), f"The profile {path} is not used, because it does not list {foreign[0]}."
    if source == "RAFTKV_NODES":
        raise click.UsageError(
            f"RAFTKV_NODES names {foreign[0]}, which the profile {path} does not list. "
            "Unset the variable, or give --nodes."
        )
    return profile, ""


def _login(target: Target, user: str | None, path: str | None, profile: Profile) -> Target:
    """Add the user and password from the file, environment, URLs, profile or a prompt."""
    url_user, url_password = credentials_in(click.get_current_context().meta[_URLS])
    if not url_password:
        user = user or url_user or None
    option = "--password-file"
    if not (path or os.environ.get(_PASSWORD) or url_password):
        # The profile's password is that of the profile's user.
        if user in (None, profile.user or "default"):
            user, path = user or profile.user, profile.password_file
            option = f"{profile.path}: password_file"
    elif not _source_of_nodes():
        # With explicit nodes and password, existing scripts must keep logging in as the same user.
        user = user or profile.user
    if path:
        from raftkv.cli.password_file import choose_password

        def log_in(password: str) -> None:
            with target.with_login(user, password).open() as client:
                client.ping()

        chosen = choose_password(path, log_in, option=option)
        return replace(target.with_login(user, chosen), password_file=path)
    if password := os.environ.get(_PASSWORD):
        return target.with_login(user, password)
    if url_password:
        return target.with_login(user or url_user or "default", url_password)
    if user is None:
        return target
    if url_user:
        raise click.UsageError(LONE_WORD)
    if not sys.stdin.isatty():
        raise click.UsageError(f"--user needs --password-file FILE, or {_PASSWORD}.")
    return target.with_login(user, click.prompt(f"Password for {user}", hide_input=True, err=True))


def _with_global_option(option: str, value: Any) -> Any:
    """Return an option given before the subcommand, unless the subcommand overrides it."""
    context = click.get_current_context()
    given = context.find_root().obj or {}
    (own,) = (one for one in context.command.params if f"--{option}" in one.opts)
    source = context.get_parameter_source(own.name or "")
    if option not in given or source is click.core.ParameterSource.COMMANDLINE:
        return value
    return own.process_value(context, given[option])


def offline_if[Function: Callable[..., Any]](
    *parameters: str, profile_in: str = ""
) -> Callable[[Function], Function]:
    """Like `target_options`, for a command that needs no cluster if one of `parameters` is given.

    It then reads no profile, whose files may have been lost with the cluster.
    """
    return functools.partial(target_options, offline=parameters, profile_in=profile_in)


def data_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Like `target_options`, for a command that works in one database, which a URL may select."""
    return target_options(function, allows_database=True)


def _profile_beside(paths: object) -> str | None:
    """Return the profile in the first of these paths that is a directory with one."""
    given = paths if isinstance(paths, tuple) else (paths,)
    candidates = (os.path.join(str(one), "profile.toml") for one in given if one)
    return next(filter(os.path.exists, candidates), None)


def target_options[Function: Callable[..., Any]](
    function: Function,
    offline: tuple[str, ...] = (),
    profile_in: str = "",
    *,
    allows_database: bool = False,
) -> Function:
    """Add the shared options to a command, which receives them as `target`.

    If the parameter `profile_in` names a directory, its profile yields only to `--profile`.
    """

    @click.option(
        "--nodes", "-n", envvar="RAFTKV_NODES", default=NODES_DEFAULT,
        callback=functools.partial(_read_nodes, allows_database=allows_database),
        metavar="HOST:PORT,...", show_default="the profile's, or local ports 7001 to 7003",
        help="One or more nodes of the cluster (RAFTKV_NODES).",
    )  # fmt: skip
    @click.option(
        "--host", metavar="HOST",
        help=f"One node to contact, instead of --nodes; {_HOST_DEFAULT} if only --port is given.",
    )  # fmt: skip
    @click.option(
        "--port", type=click.IntRange(1, 65535), metavar="PORT",
        help=f"Port of the --host node; {_PORT_DEFAULT} if only --host is given.",
    )  # fmt: skip
    @click.option("--json", "json_output", is_flag=True, help="Write JSON, one value per line.")
    @click.option(
        "--deadline", type=click.FloatRange(min=0.001), default=DEADLINE_S_DEFAULT,
        metavar="SECONDS", show_default=True, help="Give up after this time.",
    )  # fmt: skip
    @click.option("--tls", is_flag=True, help="Connect over TLS; implied by rediss:// URLs.")
    @click.option(
        "--cacert", envvar="RAFTKV_CACERT", metavar="FILE",
        help="CA certificates to trust instead of the system's (RAFTKV_CACERT).",
    )  # fmt: skip
    @click.option(
        "--cert", envvar="RAFTKV_CERT", metavar="FILE",
        help="Client certificate (RAFTKV_CERT).",
    )  # fmt: skip
    @click.option(
        "--key", "key_file", envvar="RAFTKV_KEY", metavar="FILE",
        help="Private key for --cert (RAFTKV_KEY).",
    )  # fmt: skip
    @click.option(
        "--user", envvar="RAFTKV_USER", metavar="NAME",
        help="User to log in as (RAFTKV_USER).",
    )  # fmt: skip
    @click.option(
        "--password-file", envvar="RAFTKV_PASSWORD_FILE", metavar="FILE",
        help="File with the password; or set RAFTKV_PASSWORD.",
    )  # fmt: skip
    @click.option(
        "--profile", envvar=profiles.VARIABLE, metavar="FILE",
        help="File with the nodes, TLS files and login, or `none` (RAFTKV_PROFILE).",
    )  # fmt: skip
    @click.option(
        "--cluster-id", metavar="ID", callback=_read_cluster_id,
        help="Talk only to the cluster with this id.",
    )  # fmt: skip
    @functools.wraps(function)
    def run(
        *arguments: Any, nodes: tuple[str, ...], host: str | None, port: int | None,
        json_output: bool, deadline: float,
        tls: bool, cacert: str | None, cert: str | None, key_file: str | None,
        user: str | None, password_file: str | None, profile: str | None,
        cluster_id: str | None, **options: Any,
    ) -> Any:  # fmt: skip
        addresses = _addresses(nodes, host, port)
        source, meta = _source_of_nodes(), click.get_current_context().meta
        cluster_id = _with_global_option("cluster-id", cluster_id)
        given = options | {"cluster_id": cluster_id}
        is_offline = any(given[name] is not None for name in offline)
        if not _on_command_line("profile"):
            profile = _profile_beside(options.get(profile_in)) or profile
        profile = profiles.NONE if is_offline else _with_global_option("profile", profile)
        saved, unused = _profile(profile, addresses, source)
        is_from_default_profile = bool(saved.nodes) and not (source or profile)
        if saved.nodes and not source:
            addresses, source = parse_addresses(saved.nodes), saved.path
            meta[_URLS] = saved.nodes
        urls = meta[_URLS]
        files, ignored = parse_parameters(urls)
        cert = _tls_file("cert", cert) or files.get("cert")
        key_file = _tls_file("key", key_file) or files.get("key")
        for warning in ignored:
            terminal.echo_warning(warning)
        target = Target(
            addresses=addresses,
            database=parse_database(urls) if allows_database else 0,
            json=_with_global_option("json", json_output),
            deadline_s=_with_global_option("deadline", deadline),
            access=Access(
                tls=_with_global_option("tls", tls) or uses_tls_urls(urls) or saved.tls,
                cacert=_tls_file("cacert", cacert) or files.get("cacert") or saved.cacert,
                cert=cert or saved.cert,
                key=key_file or (None if cert else saved.key),
            ),
            source=source,
            unused_profile=unused,
            is_from_default_profile=is_from_default_profile,
            cluster_id=cluster_id or saved.cluster_id,
            bypassed_profile="" if source or profile else str(profiles.default_path() or ""),
            is_pinned_by_profile=bool(saved.cluster_id) and not cluster_id,
        )
        user = _with_global_option("user", user)
        password_file = _with_global_option("password-file", password_file)
        try:
            target = _login(target, user, password_file, saved)
            return function(*arguments, target=target, **options)
        except RaftKvError as error:
            from raftkv.cli.diagnosis.advice import advice  # imported lazily, for a faster start

            target.fail(error, advice(error, target))
        except KeyboardInterrupt:
            target.fail(IndefiniteError("interrupted"))

    wrapped: Any = run
    result: Function = wrapped
    return result
