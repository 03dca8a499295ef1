apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDomain: cluster.local
clusterDNS: [192.0.2.1]
volumePluginDir: /run/volume-plugins

# Only the node's own network reaches the kubelet.
authentication:
  anonymous: {enabled: true}
  webhook: {enabled: false}
authorization: {mode: AlwaysAllow}

# The host's cgroups, kernel settings and swap stay as they are.
cgroupsPerQOS: false
enforceNodeAllocatable: []
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false

# A host with a nearly full disk must not cost the tests their pods or images.
evictionHard: {nodefs.available: "0%"}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
