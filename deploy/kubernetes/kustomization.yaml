resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - network-policy.yaml
  # Needs a cluster administrator. One copy serves every namespace.
  - rollout-guard.yaml

# Set this to the image that you built from deploy/container/Dockerfile.
images:
  - name: quorate
    newName: quorate
    newTag: 0.10.0
# Uncomment to use the OrderedReady pod management policy:
#patches:
#  - path: ordered.patch.yaml
#    target: { kind: StatefulSet, name: quorate }
