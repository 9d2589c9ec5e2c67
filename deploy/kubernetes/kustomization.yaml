resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - network-policy.yaml

# Where your cluster finds the image that deploy/container/Dockerfile makes.
images:
  - name: quorate
    newName: quorate
    newTag: 0.1.0
# Where pods must start in order:
#patches:
#  - path: ordered.patch.yaml
#    target: { kind: StatefulSet, name: quorate }
