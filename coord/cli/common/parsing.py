"""Check command lines for arguments that click would silently drop or misread.

A clear mistake is rejected. A possible mistake only gets a warning.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

import click

from coord.cli.common import environment, output, synonyms
from coord.cli.common.option_help import CommonOption

_PROGRAM: Final = "command"
"""The name of the argument that holds another program's command line."""
SHELL_COMMAND: Final = "CMD"
"""The metavar of the options whose value is run by a shell."""
_MAY_BE_EMPTY: Final = frozenset({
    "value", "serve_options", "--advertise-client", "--advertise-peer",
    "--check-tcp", "--config-id", "--description", "--dial", "--host", "--identity",
    "--metrics-listen", "--ocf-instance", "--offer", "--reload", "--state-file",
})  # fmt: skip
"""Optional parameters whose empty value needs no warning. It is data, or means none or default."""


class _Given(NamedTuple):
    """One use of an option. ``option`` is None for ``--`` and for an unknown flag."""

    flag: str
    option: click.Option | None
    value: str | None
    arguments_before: tuple[str, ...]
    next_word: str
    """The word after the flag. Empty if there is none, or if anything is attached to the flag."""


def add_checks(command: click.Command) -> None:
    # Patch the instance, so that this works for any subclass of Command.
    command.parse_args = partial(_parse_args, command)  # type: ignore[method-assign]


def _parse_args(command: click.Command, ctx: click.Context, args: list[str]) -> list[str]:
    parse = partial(type(command).parse_args, command, ctx, list(args))
    if ctx.resilient_parsing:  # Shell completion parses unfinished lines.
        return parse()
    given = list(_options_in(ctx, args))
    # Check before parsing, because click exits as soon as it processes --help.
    warnings = [*_check_program(ctx, given), *_check_repeats(ctx, given)]
    _check_next_words(ctx, given)
    try:
        if given and not given[-1].flag.startswith("--") and len(given[-1].flag) > 2:
            long_flags = [flag for flag in _options_by_flag(ctx) if flag.startswith("--")]
            raise click.NoSuchOption(given[-1].flag, possibilities=long_flags, ctx=ctx)
        rest = parse()
    except click.NoSuchOption as error:
        _suggest_synonym(ctx, error.option_name, error.message)
        if not error.possibilities and any(each.name == "value" for each in command.params):
            ctx.fail(f"{error.format_message()} Write -- before a value that starts with a dash.")
        if not isinstance(command, click.Group):
            raise
        form = f"{ctx.command_path} COMMAND {error.option_name} ..."
        ctx.fail(f"{error.format_message()} A command's options go after its name: {form}")
    except click.UsageError as error:
        if args:
            _suggest_synonym(ctx, args[0], f"{error.format_message().rstrip('.')}.")
        raise
    if command.params:
        warnings += _check_empty(ctx, args)
        warnings += environment.warnings(ctx)
    for text in dict.fromkeys(warnings):
        output.warn(text, as_json=bool(ctx.params.get("as_json")) or "--json" in rest)
    return rest


def _suggest_synonym(ctx: click.Context, word: str, problem: str) -> None:
    command = ctx.command_path.removeprefix(ctx.find_root().command_path).strip()
    if meant := synonyms.instead_of(command, word):
        ctx.fail(f"{problem} Did you mean 'coord {meant}'?")


def _options_by_flag(ctx: click.Context) -> dict[str, click.Option]:
    options = [each for each in ctx.command.get_params(ctx) if isinstance(each, click.Option)]
    return {flag: each for each in options for flag in (*each.opts, *each.secondary_opts)}


def _is_flag(word: str) -> bool:
    return word.startswith("-") and word != "-"


def _is_long(word: str, options: dict[str, click.Option]) -> bool:
    """Whether ``word`` is a long or unknown option. A long option typed with one dash, as in Go,
    also counts, because click would misread -output=x as -o utput=x."""
    name = word.partition("=")[0]
    if len(name) > 3 and any(flag.startswith(f"-{name}") for flag in options):
        return True
    for letter in name[1:]:
        option = options.get(f"-{letter}")
        if option is None:
            return True
        if not (option.is_flag or option.count):
            break  # The rest of the word is this option's value.
    return False


def _options_in(ctx: click.Context, args: list[str]) -> Iterator[_Given]:
    """Yield each use of an option, up to ``--`` or an unknown flag. Click's parser keeps only the
    last value of most options."""
    options, words = _options_by_flag(ctx), deque(args)
    arguments: list[str] = []
    while words and (ctx.allow_interspersed_args or not arguments):
        word = words.popleft()
        if not _is_flag(word):
            arguments.append(word)
            continue
        is_long = _is_long(word, options)
        flag, _, attached = word.partition("=") if is_long else (word[:2], "", word[2:])
        option, value = options.get(flag), None
        next_word = words[0] if words and word == flag else ""
        if option and (option.is_flag or option.count):
            if attached and not is_long:
                words.appendleft(f"-{attached}")
        elif option and word != flag:
            value = attached
        elif option and words and not (option.flag_value == "" and _is_flag(next_word)):
            value = words.popleft()
        yield _Given(flag, option, value, tuple(arguments), next_word)
        if option is None:
            return


def _check_program(ctx: click.Context, given: list[_Given]) -> Iterator[str]:
    """Check for options written after the name of the program that coord is to run. Such options
    reach the program only if ``--`` precedes them."""
    names = [each.name for each in ctx.command.params if isinstance(each, click.Argument)]
    if _PROGRAM not in names:
        return
    position = names.index(_PROGRAM)
    for each in given:
        if len(each.arguments_before) <= position:
            continue
        program = repr(each.arguments_before[position])
        remedy = f"write coord's options first, then -- and then {program} with its own"
        if each.flag != "--" and each.option not in ctx.command.params:  # Unknown, or --help.
            ctx.fail(f"{each.flag} would not be passed to {program}: {remedy}")
        yield f"{each.flag} is read by coord and not passed to {program}: {remedy}"


def _check_repeats(ctx: click.Context, given: list[_Given]) -> Iterator[str]:
    """Check for repeated options. Most are allowed, so that a user can override a shell alias."""
    earlier: dict[click.Option, str] = {}
    for flag, option, value, *_ in given:
        if option is None or option.multiple or value is None:
            continue
        replaced, earlier[option] = earlier.get(option), value
        if not replaced or not value or replaced == value:
            continue
        if option.metavar == SHELL_COMMAND:
            ctx.fail(f"{flag} takes one command; to run both, write {flag} 'FIRST && SECOND'")
        # A user may expect both values to be used, so warn. A repeated common option, duration or
        # choice is taken as deliberate.
        if not isinstance(option, CommonOption) and option.type.name not in {"duration", "choice"}:
            yield f"{flag} was given more than once; using the last value"


def _check_next_words(ctx: click.Context, given: list[_Given]) -> None:
    options = _options_by_flag(ctx)
    for flag, _, value, _, word in given:
        # Reject a flag used as a value, as in `--exclude $UNSET --dry-run` after shell expansion.
        if value and word.startswith("--") and word.partition("=")[0] in options:
            ctx.fail(f"{flag} needs a value; if that is {word}, write {flag}={word}")
        is_host = flag == "-h" and word and not word.startswith(("-", "/"))
        if isinstance(ctx.command, click.Group):
            if is_host and word not in ctx.command.list_commands(ctx):
                ctx.fail("-h prints the help and takes no value; a command's --hosts names servers")
        elif is_host and "--hosts" in options:
            ctx.fail(f"-h prints the help and takes no value; to name a server, use --hosts {word}")


def _check_empty(ctx: click.Context, args: list[str]) -> Iterator[str]:
    """Check for empty arguments, which often come from unset variables. An empty file path would
    mean the working directory."""
    typed, _, _ = ctx.command.make_parser(ctx).parse_args(list(args))
    for param in ctx.command.params:
        found = typed.get(param.name)
        words = list(found) if isinstance(found, list | tuple) else [found]
        is_program = param.name == _PROGRAM
        if "" not in (words[:1] if is_program else words):
            continue
        is_unused = param.name.startswith("tls_") and ctx.params.get("tls") is False
        if is_unused or (param.opts[0] in _MAY_BE_EMPTY and not param.required):
            continue
        if is_program or param.required or isinstance(param.type, click.Path):
            raise click.BadParameter("it is empty; is a shell variable unset?", ctx, param)
        name = param.opts[0] if isinstance(param, click.Option) else param.human_readable_name
        yield f"{name} has an empty value; is a shell variable unset?"
