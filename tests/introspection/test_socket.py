"""Check what Relet assumes about the internals of `_socket`."""

import socket as public

from relet.introspection.socket import SOCK_DGRAM, socket, unix_family


def test_names_match_those_of_the_public_module():
    assert issubclass(public.socket, socket)
    assert (unix_family(), SOCK_DGRAM) == (public.AF_UNIX, public.SOCK_DGRAM)
