# Requests that Kubernetes accepts and Boss refuses or changes: the text in docs/migrate/kubernetes.md, then patterns of their names.
are DNS labels: ['^(pods|deployments|daemonsets|jobs|cronjobs) metadata.name="(a.b|x64)"']
Names of roles, bindings and Events: ['^(clusterroles|rolebindings|events) metadata.name="(a b|\*|x254)"']
all other names are DNS subdomains: ['^poddisruptionbudgets metadata.name=', '^limitranges (metadata(.name)?)?=']
must be valid for what they refer to:
  - '^pods .*(imagePullSecrets.0|configMap|secret).name="(?!")'
  - '^pods .*(items.0.key|topologyKey|values.0|searches.0|options.0.(name|value))="'
  - '^pods .*(capabilities.drop.0="(?!all)|preStop.exec.command.0="")'
  - '^clusterroles rules.0.(verbs|resourceNames|apiGroups|resources).0="'
  - '^secrets type='
must not be empty:
  - '^pods .*(preference(.matchExpressions)?|sources.0(.secret)?)=(null|\{\}|\[\])'
must not repeat: ['(finalizers|configMap.items)=\[.+\]']
An Event needs the name of its object: ['^events (involvedObject|regarding)(.name)?=', '^events (type=|reason="x254"|count=-1)']
"`workingDir` must be absolute": ['^pods .*workingDir=']
"`maxSurge` is at most 100%": ['maxSurge="200%"']
Replicas, completions and grace periods: ['spec.(replicas|parallelism|completions)=2147483647', 'terminationGracePeriodSeconds=(-1|\d{5})']
Services do not support SCTP: ['^services .*protocol="SCTP"']
Label selectors have no: ['labelSelector=a>1']
An empty `reclaimPolicy`: ['reclaimPolicy=""']
must be in its object's namespace: ['^events regarding.namespace=']
its `count` is at least 1: ['^events count=(null|0)']
A `mountPath` has no colon: ['mountPath="a:b"']
a port of an EndpointSlice is not negative: ['^endpointslices ports.0.port=-1']
Cluster-scoped kinds cannot be selected: ['^(clusterroles|\w+classes) fieldSelector=,metadata.namespace=']
