"""Tells the nodes which CAs a client trusts, so that `dtask cluster doctor` can check a key rotation."""

import ssl
from functools import lru_cache

# A longer list would make the header too large.
_CERTIFICATES_MAX = 16


@lru_cache(maxsize=8)
def serial_numbers(certificates: str) -> str:
    """The serial numbers of PEM certificates, in lowercase hexadecimal without leading zeros."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(cadata=certificates)
    except (ssl.SSLError, TypeError, ValueError):
        # The connection reports an invalid certificate.
        return ""
    serials = [str(it["serialNumber"]).lower().lstrip("0") for it in context.get_ca_certs()]
    return ",".join(serials) if len(serials) <= _CERTIFICATES_MAX else ""
