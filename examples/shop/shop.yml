spring.application.name: shop
server: { address: 127.0.0.1, port: 0 }   # any free port
management.server.port: 0
quorate.jobs.newsletter.every: 2s
quorate.jobs.inventory.every: 5s
quorate.calls.stock: { wait: 30s, timeout: 30s }
price: 3
