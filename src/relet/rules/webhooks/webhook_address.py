"""Decide whether webhooks may be sent to an IP address. It must be public, or in an explicitly allowed network.

If an IPv6 address embeds an IPv4 address, the embedded address is checked too. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address, ip_network

from relet.errors import UsageError
from relet.formats.textsafe import shown

Address = IPv4Address | IPv6Address

_EMBEDDING_NETWORKS = (IPv6Network("64:ff9b::/96"), IPv6Network("::/96"))
"""The NAT64 and the deprecated "IPv4-compatible" networks, in which the last 32 bits are an IPv4 address."""
_LOCAL_NAT64 = IPv6Network("64:ff9b:1::/48")
_SITE_LOCAL = IPv6Network("fec0::/10")
_INTERNAL_NETWORKS = tuple(map(ip_network, ("192.0.0.0/24", "168.63.129.16/32", "192.88.99.0/24", "3fff::/20")))
"""Networks to treat as private, although older Python versions or the address registries list them as global.

The first two matter most, because cloud providers use them to serve instance metadata, which includes secrets.
"""
_ISATAP = (0x00005EFE, 0x02005EFE)
"""The markers of ISATAP tunnel addresses (RFC 5214).

If bits 64 to 95 of an IPv6 address equal either marker, its last 32 bits are an IPv4 address.
"""


def parse_networks(texts: Iterable[str]) -> tuple[str, ...]:
    """Parse networks such as "10.1.0.0/16" or "::1", and return them in canonical form. Raises UsageError."""
    networks: set[str] = set()
    for text in texts:
        try:
            networks.add(str(ip_network(text.strip())))
        except ValueError as error:
            raise UsageError(
                f"{shown(text)} is not a network: {error}. Use a form such as 10.1.0.0/16 or fd00::/8."
            ) from None
    return tuple(sorted(networks))


class Unreachable(Exception):
    """The host name does not resolve to any address that webhooks may be sent to."""


def allowed_addresses(host: str, addresses: list[str], allowed: Sequence[str]) -> list[str]:
    """Return the addresses of a host that may be connected to. Raises Unreachable if there is none."""
    if usable := [address for address in addresses if is_allowed_address(address, allowed)]:
        return usable
    where = host if addresses == [host] else f"{host}, which is {', '.join(addresses[:3])},"
    raise Unreachable(
        f"{where} is not a public address, so no message was sent. To allow it, add it to the setting webhook_allow."
    )


def is_allowed_address(text: str, allowed: Sequence[str] = ()) -> bool:
    """Return whether webhooks may be sent to this IP address."""
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return False
    networks = [ip_network(network) for network in allowed]
    return all(
        _is_public(candidate) or any(candidate in network for network in networks)
        for candidate in _addresses_to_check(address)
    )


def _addresses_to_check(address: Address) -> Iterator[Address]:
    """Yield the IP addresses that must all be allowed before a webhook is sent to `address`.

    An IPv6 address can embed IPv4 addresses, and those are yielded first. `address` itself is yielded too, unless it is
    only an IPv4 address in IPv6 notation (`::ffff:a.b.c.d`).
    """
    embedded = _embedded_ipv4(address)
    if embedded is None:
        yield address
        return
    yield from embedded
    if isinstance(address, IPv6Address) and address.ipv4_mapped is None:
        yield address


def _embedded_ipv4(address: Address) -> tuple[IPv4Address, ...] | None:
    if isinstance(address, IPv4Address):
        return None
    if address.ipv4_mapped is not None:
        return (address.ipv4_mapped,)
    if address.sixtofour is not None:
        return (address.sixtofour,)
    if address.teredo is not None:
        return address.teredo
    tunnelled = int(address) >> 32 & 0xFFFFFFFF in _ISATAP
    if tunnelled or (any(address in carrier for carrier in _EMBEDDING_NETWORKS) and int(address) > 1):
        return (IPv4Address(int(address) & 0xFFFFFFFF),)
    return None


def _is_public(address: Address) -> bool:
    if any(address in network for network in _INTERNAL_NETWORKS):
        return False
    if isinstance(address, IPv6Address):
        if address in _SITE_LOCAL or address in _LOCAL_NAT64:
            return False
        if address in _EMBEDDING_NETWORKS[0]:  # The IPv4 address embedded in a NAT64 address is checked separately.
            return True
    return address.is_global and not address.is_multicast and not address.is_reserved
