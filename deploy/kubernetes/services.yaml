# For clients: https://quorate:7101. The name has the address of every member that serves, so that a client finds another
# one when its own ends.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: client
      port: 7101
    - name: zookeeper
      port: 2181
---
# For members, which must find each other before they can serve.
apiVersion: v1
kind: Service
metadata:
  name: quorate-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: peer
      port: 7201
    - name: admin
      port: 7301
    - name: feed
      port: 7501
