spring.application.name: teller
server: { address: 127.0.0.1, port: 8080 }
management.server.port: 0

# LEDGER_TOKEN sets ledger.token.
quorate.calls.tls.ca: tls/ca.crt
