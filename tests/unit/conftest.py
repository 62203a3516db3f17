"""Fixtures that the unit tests of several packages share."""

from tests.support.name_server import name_server as name_server
