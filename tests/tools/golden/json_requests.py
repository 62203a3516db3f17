"""The requests of the golden log of JSON documents, as lists of words."""

_NUMBERS = """
0 -0 -0.0 1.0 1.50 1E2 0.1 1e-5 1.5e-5 1e-6 1e15 1e16 1.25e+300 5e-324 1.7976931348623157e308
0.30000000000000004 9007199254740993 -9223372036854775808 18446744073709551616
"""
_PATHS = """
. $ n .o.z a[0] $.none $.a[-1] $['s','n'] $.a[2,0,0] $.a[1:] $.a[:-1] $.a[::2] $.* $..n
$..* $.a[?(@==2.0)] $.a[?(@!=2)] $.a[?(@<2||@>=3)] $.a[?(@>1&&@<=2)] $.a[?(@==$.n)] $[?(@.z)]
$[?(!@.z)] $[?(@>'A')] $..[?(@==null)]
"""
DOCUMENT = '{"s":"é","n":1,"b":true,"a":[1,2,3],"o":{"z":null,"n":2.5,"e":[]}}'
# A command, a path to a value of its type, and its further arguments.
_COMMANDS = r"""
GET o; MGET o; TYPE o.n; STRLEN s; ARRLEN a; ARRINDEX a 3 -2 0; OBJLEN o; OBJKEYS o; DEBUG|MEMORY o;
SET n 7; SET new 7 NX; SET n 7 XX; MSET n 7 d $.s 8; MERGE o {"z":1,"n":null,"c":{"d":null}};
DEL a[1]; CLEAR o; TOGGLE b; NUMINCRBY n 1; NUMMULTBY n 0.1; STRAPPEND s "\n"; ARRAPPEND a 4 {};
ARRINSERT a -1 0; ARRPOP a 0; ARRTRIM a 1 1
"""
_OTHERS = rf"""
SET v $ [{",".join(_NUMBERS.split())}]; GET v; TYPE v $[*]; NUMMULTBY v $[*] 1.0; GET v;
SET v $ 9223372036854775806; NUMINCRBY v . 1; NUMINCRBY v . 1; NUMMULTBY v . 1e308;
SET v $ "\u0041\/\"\\\b\f\n\r\t\u0000\u001F\u007f\u00e9\u2028\ud83d\ude00"; GET v; STRLEN v;
SET v $ {{"z":1,"a":2,"\u007a":3,"":4,"\"":5}}; SET v $.b 6; GET v; OBJKEYS v;
SET v $ 1 NX; DEL v; DEL v; SET v $ 1 XX; MERGE v $ {{"a":null}}; GET v; DEL string;
SET string $ 1; GET string; GET d n s; GET d $.n s $.n; GET d INDENT _ NEWLINE / SPACE ~ o a;
SET d $..none 1; SET d $.a[9] 1; ARRINSERT d a 9 1; MSET v $ 1 d $.x.y 1; MGET v string none .;
SET d $.n {"[" * 128}{"]" * 128}; DEBUG|HELP
"""


def _words(line):
    name, *rest = line.split()
    return [word.encode() for word in (*f"JSON.{name}".split("|"), *rest)]


def requests():
    """Yield requests that each expect `DOCUMENT` at the key `d`, and a string at `string`."""
    for path in _PATHS.split():
        yield _words(f"GET d {path}")
    for command in _COMMANDS.split(";"):
        name, path, *rest = command.split()
        for target in (f"d {path}", "d $..*", "d o.z", "d x.y", "none n", "none $.n", "string n"):
            yield _words(" ".join((name, target, *rest)))
    yield from map(_words, _OTHERS.split(";"))
