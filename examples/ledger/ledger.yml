spring.application.name: ledger
server:
  address: 127.0.0.1
  port: 0
  ssl:
    certificate: tls/ledger.crt
    certificate-private-key: tls/ledger.key
management.server.port: 0

# LEDGER_TOKEN sets ledger.token.
ledger:
  database-url: "${DATABASE_URL}"
  flush-interval: 1s
