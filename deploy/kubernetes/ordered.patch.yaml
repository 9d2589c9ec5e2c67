# Starts the pods one after the other. The first one cannot serve before the second runs, so a pod counts as ready when it lives.
- op: replace
  path: /spec/podManagementPolicy
  value: OrderedReady
- op: replace
  path: /spec/template/spec/containers/0/readinessProbe/httpGet/path
  value: /livez
# In a rollout, a member has this long to catch up before the next one ends.
- op: add
  path: /spec/minReadySeconds
  value: 30
