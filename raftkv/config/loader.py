"""Builds a validated `Config` from a file, the environment and flags.

Flags override the environment, which overrides the file, which overrides the defaults. The loader
records the origin of each value. It reports all problems at once, so that an operator need not
restart the node once per mistake.

The only I/O is reading the given file; the environment is passed in.
"""

from __future__ import annotations

import dataclasses
import difflib
import re
import tomllib
import typing
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftkv.config.cache_tables import CACHES, read_caches
from raftkv.config.limit_relations import fit_limits
from raftkv.config.schema import (
    MEMBERS_MAX,
    Address,
    BackupConfig,
    Choice,
    ClientsConfig,
    Config,
    DurabilityConfig,
    Limits,
    ListenConfig,
    LogConfig,
    Name,
    NodeConfig,
    NotificationsConfig,
    Number,
    NumberPair,
    ReadsConfig,
    SecurityConfig,
    SettingKind,
    StorageConfig,
    TimingConfig,
    TlsConfig,
    WritesConfig,
    is_wildcard,
)
from raftkv.config.toml_text import parse_toml
from raftkv.config.units import parse_quantity
from raftkv.config.validation import (
    MEMBERS,
    check_plain_ports,
    check_relations,
    check_value,
    did_you_mean,
    find_warnings,
    one_line,
    type_name,
)
from raftkv.config.value_types import Switch
from raftkv.errors import ConfigError
from raftkv.system.text_files import checked_text
from raftkv.types import Member, MemberRole, NodeId

SECTIONS: Mapping[str, type] = {
    "node": NodeConfig,
    "listen": ListenConfig,
    "durability": DurabilityConfig,
    "storage": StorageConfig,
    "reads": ReadsConfig,
    "writes": WritesConfig,
    "clients": ClientsConfig,
    "timing": TimingConfig,
    "limits": Limits,
    "security": SecurityConfig,
    "tls": TlsConfig,
    "notifications": NotificationsConfig,
    "backup": BackupConfig,
    "log": LogConfig,
}
MEMBER_KEYS: Mapping[str, SettingKind] = {
    "id": Name("Name of the member."),
    "client": Address("Advertised client address, used in redirects."),
    "peer": Address("Advertised peer address, which the other members dial."),
    "role": Choice(
        ("voter", "observer", "witness"),
        "Optional; the default is `voter`. An `observer` holds the data and never votes; a "
        "`witness` votes and holds no keys. A witness's own file must always say so.",
    ),
}
# The arrays of tables.
_ARRAYS = (CACHES, MEMBERS)
ENVIRONMENT_PREFIX = "RAFTKV_"
# Suffixes of the variables that Kubernetes adds to every pod for each Service. For a Service named
# `raftkv-node`, they have the same prefix as settings.
_SERVICE_VARIABLE = re.compile(
    r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)$"
)


class _Missing:
    """Type of the sentinel for a required setting."""


MISSING = _Missing()

DEFAULT = "default"
FITTED = "default, to fit others"


@dataclass(frozen=True, slots=True)
class Setting:
    """The definition of one setting.

    Attributes:
        key: `section.name`.
        kind: Range, unit and description.
        default: Default value, or `MISSING` if the setting is required.
    """

    key: str
    kind: SettingKind
    default: object

    @property
    def environment_name(self) -> str:
        """Name of the environment variable that overrides the file."""
        return ENVIRONMENT_PREFIX + self.key.replace(".", "_").upper()


@dataclass(frozen=True, slots=True)
class SettingValue:
    """One effective value and where it came from.

    Attributes:
        origin: `default`, `default, to fit others`, `file <path>`, `environment <name>` or
            `flag --set`.
    """

    key: str
    value: object
    origin: str


@dataclass(frozen=True, slots=True)
class LoadedConfig:
    """A validated config with the origin of each value.

    Attributes:
        values: Effective values in the order of the reference page, with `members` last.
        warnings: Messages about settings that are valid but probably unintended.
    """

    config: Config
    values: tuple[SettingValue, ...]
    warnings: tuple[str, ...]


def list_settings() -> tuple[Setting, ...]:
    """Return all settings, derived from the annotations in `raftkv.config.schema`."""
    settings = []
    for section, values_type in SECTIONS.items():
        hints = typing.get_type_hints(values_type, include_extras=True)
        for one in dataclasses.fields(values_type):
            kind = typing.get_args(hints[one.name])[1]
            default = MISSING if one.default is dataclasses.MISSING else one.default
            settings.append(Setting(f"{section}.{one.name}", kind, default))
    return tuple(settings)


SETTINGS: Mapping[str, Setting] = {setting.key: setting for setting in list_settings()}


# --------------------------------------------------------------------- entry


def load_config(
    path: str | Path,
    *,
    environment: Mapping[str, str] | None = None,
    overrides: Sequence[str] = (),
) -> LoadedConfig:
    """Read a config file, merge it with the other sources, and validate the result.

    Args:
        path: A TOML file in UTF-8, or in UTF-16 with a byte order mark.
        environment: Usually `os.environ`, or None. Names that do not start with `RAFTKV_<SECTION>_`
            are ignored.
        overrides: `section.key=value`, as given to `--set`.

    Raises:
        ConfigError: Lists every problem.
    """
    try:
        text = checked_text(Path(path).read_bytes())
    except OSError as error:
        raise ConfigError([f"{path}: cannot be read: {error.strerror or error}"]) from None
    except ValueError as error:
        raise ConfigError([f"{path}: {error}"]) from None
    return parse_config(text, source=str(path), environment=environment, overrides=overrides)


def parse_config(
    text: str,
    *,
    source: str,
    environment: Mapping[str, str] | None = None,
    overrides: Sequence[str] = (),
) -> LoadedConfig:
    """Parse config text, merge it with the other sources, and validate the result.

    Args:
        text: The TOML document.
        source: File name for messages.
        environment: As in `load_config`.
        overrides: As in `load_config`.

    Raises:
        ConfigError: Lists every problem.
    """
    try:
        document = parse_toml(text)
    except ValueError as error:
        raise ConfigError([one_line(f"{source}: {error}")]) from None
    reader = _Reader()
    reader.read_file(document, source)
    reader.read_environment(environment or {})
    reader.read_overrides(overrides)
    reader.fill_defaults()
    reader.fit_limits()
    reader.problems += check_relations(reader.values)
    reader.problems += check_plain_ports(reader.values, reader.given)
    if reader.problems:
        raise ConfigError([one_line(problem) for problem in reader.problems])
    return reader.finish()


# ------------------------------------------------------------------- reading


class _Reader:
    """Collects values and problems from all sources; later sources override earlier ones.

    A key with an invalid value has no entry in `values`, so that a known mistake causes no
    follow-on errors and is not replaced by a default.
    """

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}
        self.origins: dict[str, str] = {}
        self.problems: list[str] = []
        self.warnings: list[str] = []

    def read_file(self, document: Mapping[str, object], source: str) -> None:
        """Read settings from a parsed TOML document."""
        origin = f"file {source}"
        for section, table in document.items():
            if section in _ARRAYS:
                self._set(section, table, origin)
            elif section not in SECTIONS and not isinstance(table, dict | list):
                self.problems.append(f"{section}: is outside any section{_suggest_key(section)}")
            elif section not in SECTIONS:
                advice = did_you_mean(section, [*SECTIONS, *_ARRAYS])
                self.problems.append(f"{section}: unknown section{advice}")
            elif not isinstance(table, dict):
                self.problems.append(f"{section}: is {type_name(table)}, not a table")
            else:
                for name, value in table.items():
                    self._set(f"{section}.{name}", value, origin)

    def read_environment(self, environment: Mapping[str, str]) -> None:
        """Read the variables `RAFTKV_<SECTION>_<KEY>`, `RAFTKV_MEMBERS` and `RAFTKV_CACHES`."""
        keys = {setting.environment_name: setting.key for setting in SETTINGS.values()}
        keys |= {ENVIRONMENT_PREFIX + key.upper(): key for key in _ARRAYS}
        prefixes = tuple(f"{ENVIRONMENT_PREFIX}{section.upper()}_" for section in SECTIONS)
        services = []
        for name in sorted(environment):
            if name in keys:
                self._set_from_text(keys[name], environment[name], f"environment {name}")
            elif not name.startswith(prefixes):
                continue
            elif _SERVICE_VARIABLE.search(name):
                services.append(name)
            else:
                self.problems.append(f"{name}: unknown setting{did_you_mean(name, list(keys))}")
        if services:
            others = f" and {len(services) - 1} more" if len(services) > 1 else ""
            self.warnings.append(
                f"{services[0]}{others}: ignored; Kubernetes created it for a Service. "
                "Set `enableServiceLinks: false` in the pod spec to omit it"
            )

    def read_overrides(self, overrides: Sequence[str]) -> None:
        """Read the arguments of `--set`."""
        for override in overrides:
            key, equals, text = override.partition("=")
            if not equals:
                self.problems.append(f"{override}: `--set` takes section.key=value")
            else:
                self._set_from_text(key.strip(), text.strip(), "flag --set")

    def fill_defaults(self) -> None:
        """Give unset keys their defaults, and report missing required keys."""
        for key, setting in SETTINGS.items():
            if key in self.origins:
                continue
            if setting.default is MISSING:
                self.problems.append(f"{key}: is missing; allowed: {setting.kind.allowed}")
            else:
                self.values[key] = setting.default
            self.origins[key] = DEFAULT
        if MEMBERS not in self.origins:
            self.problems.append(f"{MEMBERS}: is missing; allowed: one [[members]] table per node")

    @property
    def given(self) -> set[str]:
        """The keys that were set explicitly."""
        return {key for key, origin in self.origins.items() if origin not in (DEFAULT, FITTED)}

    def fit_limits(self) -> None:
        """Adjust default limits so that they are consistent with the explicitly set ones."""
        for key, value in fit_limits(self.values, self.given).items():
            self.values[key] = value
            self.origins[key] = FITTED

    def finish(self) -> LoadedConfig:
        """Build the frozen config. Call only if there are no problems."""
        sections: dict[str, Any] = {}
        for section, values_type in SECTIONS.items():
            names = [one.name for one in dataclasses.fields(values_type)]
            sections[section] = values_type(
                **{name: self.values[f"{section}.{name}"] for name in names}
            )
        # Every node must bootstrap the same cluster, whatever the order in its file.
        members = tuple(sorted(self.values[MEMBERS], key=lambda member: member.id))
        config = Config(members=members, caches=self.values.get(CACHES, ()), **sections)
        values = tuple(
            SettingValue(key, self.values[key], self.origins[key])
            for key in (*SETTINGS, *_ARRAYS)
            if key in self.values
        )
        warnings = (*self.warnings, *find_warnings(self.values, self.given))
        return LoadedConfig(config, values, warnings)

    def _set_from_text(self, key: str, text: str, origin: str) -> None:
        """Read a value that was given as a string, in a flag or an environment variable."""
        setting = SETTINGS.get(key)
        if key in _ARRAYS:
            try:
                value: object = tomllib.loads(f"value = {text}")["value"]
            except tomllib.TOMLDecodeError as error:
                self._reject(key, origin, f"is not a TOML array of tables: {error}")
                return
        elif setting is not None:
            value = _value_of_text(setting.kind, text)
        else:
            value = text
        self._set(key, value, origin)

    def _set(self, key: str, value: object, origin: str) -> None:
        """Validate one value, and record either the value or the problem."""
        if key in _ARRAYS:
            self._set_array(key, value, origin)
            return
        setting = SETTINGS.get(key)
        if setting is None:
            self._reject(key, origin, f"unknown setting{_suggest_key(key)}")
            return
        try:
            value = _with_numbers(setting.kind, value)
        except ValueError as error:
            problem = str(error)
        else:
            problem = check_value(setting.kind, value)
        if problem:
            self._reject(key, origin, f"{problem}; allowed: {setting.kind.allowed}")
            return
        is_pair = isinstance(setting.kind, NumberPair)
        self._accept(key, tuple(typing.cast("list[int]", value)) if is_pair else value, origin)

    def _set_array(self, key: str, value: object, origin: str) -> None:
        found = _read_members(value) if key == MEMBERS else read_caches(value)
        if isinstance(found, list):
            self._reject(key, origin)
            self.problems += found
        else:
            self._accept(key, found, origin)

    def _accept(self, key: str, value: object, origin: str) -> None:
        self.values[key] = value
        self.origins[key] = origin

    def _reject(self, key: str, origin: str, problem: str = "") -> None:
        self.values.pop(key, None)
        self.origins[key] = origin
        if problem:
            where = "" if origin.startswith("file ") else f" (from {origin})"
            self.problems.append(f"{key}{where}: {problem}")


_BOOLEANS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}


def _value_of_text(kind: SettingKind, text: str) -> object:
    """Convert a boolean, and split a number pair at its comma; return other text unchanged."""
    if isinstance(kind, Switch):
        return _BOOLEANS.get(text.lower(), text)
    if isinstance(kind, NumberPair) and "," in text:
        return [part.strip(" \"'") for part in text.strip("[]").split(",")]
    return text


def _with_numbers(kind: SettingKind, value: object) -> object:
    """Convert the strings of a numeric setting, such as `100mb`, to numbers.

    Raises:
        ValueError: A string is not a number in the setting's unit.
    """

    def number(one: object) -> object:
        try:
            return parse_quantity(one, kind.unit) if isinstance(one, str) else one
        except ValueError as error:
            raise ValueError(f"{one!r:.80} {error}") from None

    if isinstance(kind, NumberPair) and isinstance(value, list):
        return [number(one) for one in value]
    return number(value) if isinstance(kind, Number) else value


def _read_members(value: object) -> tuple[Member, ...] | list[str]:
    """Parse the [[members]] tables; return the members or a list of error messages."""
    if not isinstance(value, list) or not all(isinstance(table, dict) for table in value):
        return [f"{MEMBERS}: is {type_name(value)}; allowed: one [[members]] table per node"]
    if not 1 <= len(value) <= MEMBERS_MAX:
        return [f"{MEMBERS}: has {len(value)} entries; allowed: 1..{MEMBERS_MAX} members"]
    problems: list[str] = []
    members = []
    for position, table in enumerate(value):
        path = f"{MEMBERS}[{position}]"
        for name in table:
            if name not in MEMBER_KEYS:
                advice = did_you_mean(name, list(MEMBER_KEYS))
                problems.append(f"{path}.{name}: unknown setting{advice}")
        members.append({"role": MemberRole.VOTER.value, **table})
        problems += _check_member(path, members[-1])
    if problems:
        return problems
    return tuple(
        Member(
            id=NodeId(table["id"]),
            client=table["client"],
            peer=table["peer"],
            role=MemberRole(table["role"]),
        )
        for table in members
    )


def _check_member(path: str, table: Mapping[str, object]) -> list[str]:
    """Return the error messages for one member's table."""
    problems = []
    for name, kind in MEMBER_KEYS.items():
        if name not in table:
            problems.append(f"{path}.{name}: is missing; allowed: {kind.allowed}")
            continue
        problem = check_value(kind, table[name])
        if not problem and isinstance(kind, Address) and is_wildcard(str(table[name])):
            problem = f"{table[name]!r} is a wildcard address and cannot be dialed"
        if problem:
            problems.append(f"{path}.{name}: {problem}; allowed: {kind.allowed}")
    return problems


def _suggest_key(key: str) -> str:
    """Suggest a fix for an unknown key: the same name in another section, or a similar name."""
    section, _, name = key.rpartition(".")
    same_name = [known for known in SETTINGS if known.rpartition(".")[2] == name]
    if same_name:
        return f"; did you mean {same_name[0]}?"
    siblings = [known.partition(".")[2] for known in SETTINGS if known.startswith(f"{section}.")]
    if not siblings:
        return did_you_mean(key, list(SETTINGS))
    close = difflib.get_close_matches(name, siblings, n=1)
    return f"; did you mean {section}.{close[0]}?" if close else ""
