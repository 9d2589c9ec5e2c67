"""Registers a service with py-consul, and prints the ports of the healthy instances of `web` after each change."""

import importlib

# The library has no type annotations.
consul = importlib.import_module("consul")

client = consul.Consul()
client.agent.service.register("python", port=1, check=consul.Check.ttl("10m"))
client.agent.check.ttl_pass("service:python")
index = None
while True:
    index, entries = client.health.service("web", index=index, passing=True)
    print(*(entry["Service"]["Port"] for entry in entries), flush=True)
