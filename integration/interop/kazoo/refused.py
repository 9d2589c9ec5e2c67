"""kazoo connects, and logs why that fails: refused.py HOST:PORT [CA [CERTIFICATE_AND_KEY]]."""

import logging
import sys

from kazoo.client import KazooClient

HOST, CA, OWN = [*sys.argv[1:], None, None][:3]
logging.basicConfig(level=logging.WARNING)
KazooClient(hosts=HOST, use_ssl=bool(CA), ca=CA, certfile=OWN, keyfile=OWN, check_hostname=True).start(timeout=600)
