"""An SMTP server that demands TLS and a login, and stores each mail in a Maildir.

Usage: smtp_server.py MAILDIR PEM_KEY_STORE STARTTLS_PORT SMTPS_PORT
"""

import signal
import ssl
import sys

from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Mailbox
from aiosmtpd.smtp import AuthResult

MAILDIR, KEY_STORE, STARTTLS_PORT, SMTPS_PORT = sys.argv[1:]


def authenticate(_server, _session, _envelope, _mechanism, login):
    return AuthResult(success=(login.login, login.password) == (b"stele", b"s3cret/"), handled=False)


tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
tls.load_cert_chain(KEY_STORE)
shared = {"hostname": "127.0.0.1", "authenticator": authenticate, "auth_required": True, "ready_timeout": 60}
Controller(Mailbox(MAILDIR), port=int(STARTTLS_PORT), tls_context=tls, require_starttls=True, **shared).start()
# The library knows that a connection is encrypted only after STARTTLS.
Controller(Mailbox(MAILDIR), port=int(SMTPS_PORT), ssl_context=tls, auth_require_tls=False, **shared).start()
signal.pause()
