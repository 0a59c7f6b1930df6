/**
 * Options that users may still have in their configurations, but that no supported version has:
 * those of Kubernetes 1.20 to 1.34, and of etcd 3.4 and 3.5. Talos 0.9 used the first of each.
 */

export const FORMER_FLAGS = {
  "kubelet": `
add-dir-header alsologtostderr chaos-chance cloud-config cni-bin-dir cni-cache-dir cni-conf-dir
container-runtime docker docker-endpoint docker-env-metadata-whitelist docker-only docker-root
docker-tls docker-tls-ca docker-tls-cert docker-tls-key dynamic-config-dir
enable-cadvisor-json-endpoints experimental-bootstrap-kubeconfig
experimental-check-node-capabilities-before-mount experimental-dockershim-root-directory
experimental-kernel-memcg-notification experimental-logging-sanitization
image-pull-progress-deadline iptables-drop-bit iptables-masquerade-bit
keep-terminated-pod-volumes log-backtrace-at log-dir log-file log-file-max-size logtostderr
master-service-namespace network-plugin network-plugin-mtu non-masquerade-cidr one-output
pod-infra-container-image really-crash-for-testing redirect-container-streaming
register-schedulable seccomp-profile-root show-hidden-metrics-for-version skip-headers
skip-log-headers stderrthreshold
`,
  "kube-apiserver": `
add-dir-header address alsologtostderr cloud-config cloud-provider
cloud-provider-gce-l7lb-src-cidrs cloud-provider-gce-lb-src-cidrs deserialization-cache-size
enable-swagger-ui experimental-encryption-provider-config experimental-logging-sanitization
identity-lease-duration-seconds identity-lease-renew-interval-seconds insecure-bind-address
insecure-port kubelet-https log-backtrace-at log-dir log-file log-file-max-size logtostderr
master-service-namespace one-output port service-account-api-audiences skip-headers
skip-log-headers ssh-keyfile ssh-user stderrthreshold target-ram-mb
`,
  "kube-controller-manager": `
add-dir-header address alsologtostderr deleting-pods-burst deleting-pods-qps
deployment-controller-sync-period enable-taint-manager experimental-cluster-signing-duration
experimental-logging-sanitization horizontal-pod-autoscaler-downscale-delay
horizontal-pod-autoscaler-upscale-delay horizontal-pod-autoscaler-use-rest-clients
insecure-bind-address insecure-port log-backtrace-at log-dir log-file log-file-max-size
logtostderr one-output pod-eviction-timeout port register-retry-count skip-headers
skip-log-headers stderrthreshold volume-host-allow-local-loopback volume-host-cidr-denylist
`,
  "kube-scheduler": `
add-dir-header address algorithm-provider alsologtostderr experimental-logging-sanitization
hard-pod-affinity-symmetric-weight insecure-bind-address insecure-port lock-object-name
lock-object-namespace log-backtrace-at log-dir log-file log-file-max-size logtostderr one-output
policy-config-file policy-configmap policy-configmap-namespace port scheduler-name skip-headers
skip-log-headers stderrthreshold use-legacy-policy-config
`,
  "kube-proxy": `
add-dir-header alsologtostderr cleanup-ipvs experimental-logging-sanitization log-backtrace-at
log-dir log-file log-file-max-size logtostderr one-output proxy-port-range skip-headers
skip-log-headers stderrthreshold udp-timeout
`,
  "etcd": `
debug enable-v2 experimental-enable-v2v3 log-output log-package-levels proxy proxy-dial-timeout
proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout
`,
};

export const FORMER_GATES = `
APIListChunking APIPriorityAndFairness APISelfSubjectReview AdmissionWebhookMatchConditions
AdvancedAuditing AggregatedDiscoveryEndpoint AllowInsecureBackendProxy
AllowServiceLBStatusOnNonLB AppArmor AppArmorFields AttachVolumeLimit BalanceAttachedNodeVolumes
BlockVolume BoundServiceAccountTokenVolume CPUManager CRIContainerLogRotation CSIBlockVolume
CSIDriverRegistry CSIInlineVolume CSIMigration CSIMigrationAWS CSIMigrationAWSComplete
CSIMigrationAzureDisk CSIMigrationAzureDiskComplete CSIMigrationAzureFile
CSIMigrationAzureFileComplete CSIMigrationGCE CSIMigrationGCEComplete CSIMigrationOpenStack
CSIMigrationOpenStackComplete CSIMigrationRBD CSIMigrationvSphere CSIMigrationvSphereComplete
CSINodeExpandSecret CSINodeInfo CSIServiceAccountToken CSIStorageCapacity CSIVolumeFSGroupPolicy
CSRDuration CloudDualStackNodeIPs ComponentSLIs ConfigurableFSGroupPolicy
ConsistentHTTPGetHandlers ControllerManagerLeaderMigration CronJobControllerV2 CronJobTimeZone
CronJobsScheduledAnnotation CustomResourceValidationExpressions DaemonSetUpdateSurge
DefaultHostNetworkHostPortsInPodTemplates DefaultPodTopologySpread DelegateFSGroupToCSIDriver
DevicePluginCDIDevices DevicePlugins DisableAcceleratorUsageMetrics DisableCloudProviders
DisableKubeletCloudCredentialProviders DownwardAPIHugePages DryRun DynamicKubeletConfig
EfficientWatchResumption ElasticIndexedJob EndpointSlice EndpointSliceNodeName
EndpointSliceProxying EndpointSliceTerminatingCondition EphemeralContainers EvenPodsSpread
ExpandCSIVolumes ExpandInUsePersistentVolumes ExpandPersistentVolumes ExpandedDNSConfig
ExperimentalHostUserNamespaceDefaulting ExternalPolicyForExternalIP GRPCContainerProbe
GenericEphemeralVolume HPAContainerMetrics HugePageStorageMediumSize HyperVContainer
IPTablesOwnershipCleanup IPv6DualStack IdentifyPodOS ImmutableEphemeralVolumes
InTreePluginAWSUnregister InTreePluginAzureDiskUnregister InTreePluginAzureFileUnregister
InTreePluginGCEUnregister InTreePluginOpenStackUnregister InTreePluginRBDUnregister
InTreePluginvSphereUnregister IndexedJob IngressClassNamespacedParams
JobMutableNodeSchedulingDirectives JobPodFailurePolicy JobReadyPods JobTrackingWithFinalizers
KMSv2 KMSv2KDF KubeProxyDrainingTerminatingNodes KubeletCredentialProviders KubeletPodResources
KubeletPodResourcesGetAllocatable LegacyNodeRoleBehavior LegacyServiceAccountTokenCleanUp
LegacyServiceAccountTokenNoAutoGeneration LegacyServiceAccountTokenTracking LoadBalancerIPMode
LocalStorageCapacityIsolation MinDomainsInPodTopologySpread MinimizeIPTablesRestore
MixedProtocolLBService MultiCIDRRangeAllocator NetworkPolicyEndPort NetworkPolicyStatus
NewVolumeManagerReconstruction NodeDisruptionExclusion NodeLease NodeOutOfServiceVolumeDetach
NonPreemptingPriority OpenAPIV3 PDBUnhealthyPodEvictionPolicy
PersistentVolumeLastPhaseTransitionTime PodAffinityNamespaceSelector PodDisruptionBudget
PodDisruptionConditions PodHostIPs PodIndexLabel PodOverhead PodSecurity PreferNominatedNode
ProbeTerminationGracePeriod ProxyTerminatingEndpoints ReadWriteOncePod RemainingItemCount
RemoveSelfLink RetroactiveDefaultStorageClass RootCAConfigMap RotateKubeletClientCertificate
RunAsGroup RuntimeClass SCTPSupport SeccompDefault SecurityContextDeny SelectorIndex
ServerSideApply ServerSideFieldValidation ServiceAccountIssuerDiscovery ServiceAppProtocol
ServiceIPStaticSubrange ServiceInternalTrafficPolicy ServiceLBNodePortControl
ServiceLoadBalancerClass ServiceNodeExclusion ServiceNodePortStaticSubrange ServiceTopology
SetHostnameAsFQDN SizeMemoryBackedVolumes SkipReadOnlyValidationGCE StableLoadBalancerNodeSet
StartupProbe StatefulSetAutoDeletePVC StatefulSetMinReadySeconds StatefulSetStartOrdinal
StorageObjectInUseProtection StreamingProxyRedirects StrictCostEnforcementForVAP
StrictCostEnforcementForWebhooks SupportNodePidsLimit SupportPodPidsLimit SuspendJob Sysctls
TTLAfterFinished TokenRequest TokenRequestProjection TopologyManager
UserNamespacesPodSecurityStandards ValidateProxyRedirects ValidatingAdmissionPolicy
VolumeCapacityPriority VolumePVCDataSource VolumeSnapshotDataSource VolumeSubpath WarningHeaders
WatchBookmark WindowsEndpointSliceProxying WindowsGMSA WindowsHostProcessContainers
WindowsRunAsUserName
`;

export const FORMER_PLUGINS = `
PersistentVolumeLabel PodSecurityPolicy SecurityContextDeny
`;
