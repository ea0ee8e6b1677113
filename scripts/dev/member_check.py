"""A plugin for mypy that refuses an undeclared key of a TypedDict in ``get`` and ``in``.

mypy itself checks only ``answer["Key"]``. Without this plugin, a renamed member would look like one that the server left out.
"""

from __future__ import annotations

from collections.abc import Callable

from mypy.errorcodes import TYPEDDICT_ITEM
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.common import try_getting_str_literals
from mypy.plugins.default import typed_dict_get_callback
from mypy.types import Type, TypedDictType


def _check_key(call: MethodContext) -> None:
    if not isinstance(call.type, TypedDictType) or not call.args or not call.args[0]:
        return
    keys = try_getting_str_literals(call.args[0][0], call.arg_types[0][0])
    if keys is None:
        call.api.fail("The key of a TypedDict must be a literal", call.context, code=TYPEDDICT_ITEM)
    for key in keys or ():
        if key not in call.type.items:
            name = call.type.fallback.type.name
            call.api.fail(f'TypedDict "{name}" has no key "{key}"', call.context, code=TYPEDDICT_ITEM)


def _get(call: MethodContext) -> Type:
    _check_key(call)
    return typed_dict_get_callback(call)


def _contains(call: MethodContext) -> Type:
    """While mypy tries ``__contains__``, its watchers discard every error, so they are set aside."""
    watchers = call.api.msg.errors._watchers  # noqa: SLF001 - a test notices when mypy changes this
    set_aside = watchers.copy()
    watchers.clear()
    _check_key(call)
    watchers.extend(set_aside)
    return call.default_return_type


class MemberCheck(Plugin):
    """Checks the two methods that take any key."""

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        """Return the check for a method."""
        return {"typing.Mapping.get": _get, "typing.Mapping.__contains__": _contains}.get(fullname)


def plugin(_version: str) -> type[Plugin]:
    """Return the plugin; mypy calls this function."""
    return MemberCheck
