db:
  host: localhost
  pool-size: 4
  url: postgres://${db.host}/orders
---
spring.config.activate.on-profile: prod
db:
  pool-size: 32
