apiVersion: v2
name: quorate
description: A ZooKeeper-compatible coordination service for service discovery, locks, leader election and live configuration
type: application
version: 0.10.0
appVersion: 0.10.0
# The suffix admits the versions that managed clusters report, such as 1.30.2-eks-1552ad0.
kubeVersion: ">=1.28.0-0"
